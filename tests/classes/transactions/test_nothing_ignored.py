"""Each way to change a transactional object works or is refused, and a global name means the object of the running group."""

from collections import ChainMap
from collections.abc import Mapping
from copy import copy, deepcopy
from dataclasses import dataclass, field, make_dataclass
from types import MappingProxyType, SimpleNamespace
from typing import NamedTuple, TypedDict

import msgspec
import pydantic
import pytest

from tests.classes.transactions.machines import Machine, Running, holder
from tests.released.logs.stored_log import StoredLog, replays
from totora import (
    ConfigurationError,
    Context,
    Events,
    InvalidRequest,
    RaftError,
    Replicated,
    Service,
    Table,
    Transactional,
    command,
    evolved,
    query,
)
from totora.classes.values.row_codec import RowCodec
from totora.machines import Objects
from totora.objects import Queue
from totora.rules import Rule
from totora.sim import Cluster, World

EARLIER = Rule.OWN_VIEWS - 1


@dataclass
class Account:
    cents: int = 0
    notes: list[str] = field(default_factory=list)


# -- the dictionary of the object

ASSIGNMENTS = {
    "vars": lambda self, name, value: vars(self).update({name: value}),
    "__dict__": lambda self, name, value: self.__dict__.__setitem__(name, value),
    "|=": lambda self, name, value: setattr(self, "__dict__", vars(self).__ior__({name: value})),
    "object": object.__setattr__,
}


@pytest.mark.slow
@pytest.mark.parametrize("assign", ASSIGNMENTS.values(), ids=list(ASSIGNMENTS))
def test_each_kind_of_assignment_is_part_of_the_transaction(assign):
    machine = Running(holder(daily=int))
    with pytest.raises(KeyError):
        machine.change(lambda self: (assign(self, "daily", 5), {}[0]))
    with pytest.raises(ConfigurationError, match="a query cannot"):
        machine.ask(lambda self: assign(self, "daily", 5))
    assert machine.ask(lambda self: (self.daily, vars(self)["daily"])) == (0, 0)
    machine.change(lambda self: assign(self, "daily", 7))
    assert Running(holder(daily=int)).restore(machine).replica.daily == 7


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        lambda self: vars(self).update(cache=1),
        lambda self: vars(self).update(rows={}),
        lambda self: vars(self).pop("daily"),
        lambda self: vars(self).clear(),
        lambda self: self.forget(),
    ],
)
def test_change_of_the_object_that_cannot_be_stored_is_refused(change):
    machine = Running(holder(daily=int, rows=Table[str, int]))
    machine.change(lambda self: self.rows.update(a=1))
    before = machine.parts(), set(vars(machine.replica))
    with pytest.raises(ConfigurationError):
        machine.change(change)
    assert (machine.parts(), set(vars(machine.replica))) == before


def test_earlier_rules_keep_a_value_that_hides_its_row_until_the_rules_rise():
    machine = Running(holder(daily=int), rules=EARLIER)
    machine.change(lambda self: vars(self).update(daily=5))
    assert machine.ask(lambda self: self.daily) == 5
    machine.rules = Rule.OWN_VIEWS
    assert machine.ask(lambda self: self.daily) == 0


# -- before the object is in use


class Ledger(Transactional):
    accounts: Table[str, Account]
    admins: list[str]
    fee: int = 1

    @command
    def pay(self, name: str) -> None:
        self.accounts[name].cents += 10

    @query
    def get_fee(self) -> int:
        return self.fee

    @query
    def state(self) -> tuple[dict[str, int], list[str], int]:
        return {name: each.cents for name, each in self.accounts.items()}, self.admins, self.fee


def set_up():
    ledger, account = Ledger(), Account()
    for name, cents in ("ann", 100), ("bob", 2):
        account.cents = cents
        ledger.accounts[name] = account
    ledger.admins += ["root"]
    vars(ledger).update(fee=3)
    for name, account in ledger.accounts.items():
        account.cents += ledger.get_fee.direct()
        ledger.accounts[name] = account
    expected = ledger.accounts["bob"]
    ledger.pay.direct("bob")
    expected.cents += 10
    assert ledger.accounts["bob"] == expected
    return ledger


SET_UP = ({"ann": 103, "bob": 15}, ["root"], 3)


@pytest.mark.slow
def test_assignments_before_the_first_use_are_kept():
    assert Machine(Ledger()).restore(Machine(set_up())).objects.objects["Ledger"].state.direct() == SET_UP
    service = Service(ledger := set_up())
    for _ in range(2):
        with service.testing():
            assert ledger.state.wait() == SET_UP
            ledger.pay.wait("ann")


def started(ledger):
    with Service(ledger).testing():
        return ledger.state.wait()


def second_read(ledger):
    admins = ledger.admins
    if "guest" not in ledger.admins:
        admins.append("guest")


def after_assignment(ledger):
    ledger.admins = admins = ledger.admins
    admins.append("guest")


def after_a_call(ledger):
    admins = ledger.admins
    ledger.state.direct()
    admins.append("guest")


def many_rows(ledger):
    ledger.accounts.update((f"guest {n:03}", Account()) for n in range(200))
    for each in list(ledger.accounts.values())[:10]:
        each.cents += 1


def to_another_row(ledger):
    ledger.accounts["ann"].cents = 1
    ledger.accounts["eve"] = ledger.accounts["ann"]


def replaced_with_the_stored_value(ledger):
    ledger.admins.append("guest")
    ledger.admins = ["root"]
    ledger.accounts["ann"].cents = 1


def extended_twice(ledger):
    ledger.admins.append("guest")
    ledger.admins += ["other"]


def assigned_after_other_reads(ledger):
    admins = ledger.admins
    for name in "root", "guest", "other":
        if name not in ledger.admins:
            admins.append(name)
    ledger.admins = admins


def assigned_as_a_new_value(ledger):
    (admins := ledger.admins).append("guest")
    assert "root" in ledger.admins
    ledger.admins = sorted(admins)


def assigned_after_a_read_of_all_rows(ledger):
    for name, account in ledger.accounts.items():
        account.cents += 1
        assert all(each.cents for each in ledger.accounts.values())
        ledger.accounts[name] = account


def invalid_in_between(ledger):
    ledger.admins.append(1)
    ledger.admins[-1] = "guest"


def dropped_after_another_row_got_it(ledger):
    ledger.accounts["ann"].cents = 1
    ledger.accounts["eve"] = ledger.accounts["ann"]
    del ledger.accounts["ann"]


ASSIGNED = [assigned_after_other_reads, assigned_as_a_new_value, assigned_after_a_read_of_all_rows]
NOT_ASSIGNED = [
    second_read,
    after_assignment,
    after_a_call,
    many_rows,
    to_another_row,
    replaced_with_the_stored_value,
    extended_twice,
    invalid_in_between,
    dropped_after_another_row_got_it,
]


@pytest.mark.slow
@pytest.mark.parametrize("use", [lambda ledger: ledger.state.direct(), started])
@pytest.mark.parametrize(
    "change",
    [
        lambda ledger: ledger.admins.append("guest"),
        lambda ledger: setattr(ledger.accounts["ann"], "cents", 1),
        lambda ledger: setattr(ledger.accounts.setdefault("eve", Account()), "cents", 1),
        *ASSIGNED,
        *NOT_ASSIGNED,
    ],
)
def test_change_in_place_before_the_first_use_acts_as_in_plain_python(change, use):
    accounts = {name: Account(cents) for name, cents in SET_UP[0].items()}
    plain = SimpleNamespace(accounts=accounts, admins=["root"], state=SimpleNamespace(direct=lambda: None))
    change(plain)
    change(ledger := set_up())
    assert use(ledger) == ({name: each.cents for name, each in accounts.items()}, plain.admins, 3) != SET_UP


def test_changes_in_place_before_the_first_use_are_not_encoded_one_by_one(monkeypatch):
    ledger, encoded, content_of = Ledger(), [], RowCodec.content_of
    monkeypatch.setattr(RowCodec, "content_of", lambda *values: encoded.append(1) or content_of(*values))
    for n in range(100):
        ledger.admins.append(str(n))
    assert len(ledger.state.direct()[1]) == 100
    assert len(encoded) < 10


def state_after_a_replay(log, ledger, name):
    async def scenario(world):
        host = world.hosts[1]
        if log.is_recording:
            machine.bind(await host.start())
            await ledger.pay("ann")
        log.load(world, name)
        host.fail_next("no operation")  # Otherwise the simulation would end at a refusal.
        machine.bind(await host.start())
        return await ledger.state()

    machine = Objects([ledger])
    return World(1, size=1, machine=lambda: machine).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("change", ASSIGNED)
def test_log_of_earlier_rules_is_replayed_if_each_change_was_assigned(change):
    change(ledger := set_up())
    change(expected := set_up())
    expected.pay.direct("ann")
    with StoredLog("OWN_VIEWS") as log:
        assert state_after_a_replay(log, ledger, change.__name__) == expected.state.direct()


@pytest.mark.slow
@pytest.mark.parametrize("change", NOT_ASSIGNED)
@replays("OWN_VIEWS")
def test_log_of_earlier_rules_is_not_replayed_from_another_first_state(log, change):
    ledger = set_up()
    if not log.is_recording:
        change(ledger)
    with pytest.raises(RaftError, match="was changed in place"):
        state_after_a_replay(log, ledger, "unchanged")


@pytest.mark.slow
def test_new_cluster_of_three_begins_with_the_changes_in_place():
    def machine():
        (ledger := Ledger()).admins.append("root")
        return Objects([ledger])

    with Cluster(3, machine=machine) as cluster:
        cluster.start().leader()
        assert cluster.attach(Ledger()).state.wait() == ({}, ["root"], 1)


def test_change_in_place_that_cannot_be_stored_fails_the_start():
    (ledger := set_up()).admins.append(1)
    with pytest.raises(InvalidRequest, match=r"Ledger\.admins"):
        started(ledger)


def test_loop_outside_of_a_call_notices_the_changes_of_commands():
    replica, seen = holder(rows=Table[int, int]), []
    replica.rows.update(dict.fromkeys(range(4), 0))
    for key, value in replica.rows.items():
        seen.append(key + value)
        type(replica).body = lambda self, key=key: self.rows.pop(key + 1)
        replica.change.direct()
    assert seen == [0, 2]
    with pytest.raises(RuntimeError, match="added"):
        replica.rows.update((key + 10, 0) for key in replica.rows)


def test_copy_does_not_stand_for_the_object_of_the_node():
    machine = Running(holder(rows=Table[int, int]))
    with pytest.raises(ConfigurationError, match="does not have"):
        machine.change(lambda self: deepcopy(self).rows.update({1: 1}))
    assert not machine.replica.rows


@pytest.mark.slow
@pytest.mark.parametrize("wrap", [lambda rows: rows, MappingProxyType, ChainMap])
def test_table_inside_a_row_is_refused(wrap):
    machine = Running(holder(rows=Table[int, int], closed=Table[int, Mapping[int, int]]))
    with pytest.raises(InvalidRequest, match=r"copy\(\)"):
        machine.change(lambda self: self.closed.update({1: wrap(self.rows)}))


def test_rows_that_are_older_than_a_field_do_not_share_its_default():
    plan = make_dataclass("Plan", [("name", str)], unsafe_hash=True)
    first = make_dataclass("User", [("age", int)])
    later = make_dataclass("User", [("age", int), ("plan", plan, plan("free"))])
    old = Running(holder(rows=Table[int, first]))
    old.change(lambda self: self.rows.update({1: first(1), 2: first(2)}))
    new = Running(holder(rows=Table[int, evolved(added={"plan": 2})(later)])).restore(old)
    new.change(lambda self: (self.rows[2], setattr(self.rows[1].plan, "name", "paid")))
    assert [each.plan.name for each in new.replica.rows.values()] == ["paid", "free"]


def test_rows_that_are_older_than_a_field_do_not_share_its_list():
    first = NamedTuple("User", [("age", int)])  # noqa: UP014 - both classes need this name

    class User(NamedTuple):
        age: int
        tags: list[str] = []  # noqa: RUF012

    old = Running(holder(rows=Table[int, first]))
    old.change(lambda self: self.rows.update({1: first(1), 2: first(2)}))
    new = Running(holder(rows=Table[int, evolved(added={"tags": 2})(User)])).restore(old)
    new.change(lambda self: self.rows[1].tags.append("vip"))
    assert [each.tags for each in new.replica.rows.values()] == [["vip"], []]


@pytest.mark.slow
def test_command_at_the_leader_can_try_a_change_on_a_copy_of_its_object():
    class Planner(Transactional):
        rows: Table[int, int]

        @command
        def plan(self) -> tuple[int, int]:
            self.rows[1] = 1
            (trial := copy(self)).rows[2] = 2
            return len(self.rows), len(trial.rows)

    with Service(planner := Planner()).testing():
        assert [planner.plan.wait() for _ in range(2)] == [(1, 2)] * 2


# -- options

OPTIONS = {
    "command": lambda self, jobs: self.other.using(key="k").direct(),
    "query": lambda self, jobs: self.count.using(timeout_s=1).direct(),
    "job": lambda self, jobs: jobs.put.using(key="k").direct("a"),
    "timer": lambda self, jobs: Context(self).after(1, self.other.using(key="k")),
}


def with_options(name, base, rules):
    def other(self) -> None:
        pass

    def count(self) -> int:
        return 0

    jobs = Queue(str)
    machine = Running(holder(base, {"other": command(other), "count": query(count)}), jobs, rules=rules)
    return lambda: machine.change(lambda self: OPTIONS[name](self, jobs))


@pytest.mark.slow
@pytest.mark.parametrize("base", [Transactional, Replicated])
@pytest.mark.parametrize("name", OPTIONS)
def test_options_of_a_call_that_is_no_request_are_refused(name, base):
    run = with_options(name, base, Rule.OWN_VIEWS)
    with pytest.raises(ConfigurationError, match="sends no request, so it cannot have"):
        run()
    if (name, base) != ("job", Replicated):
        with_options(name, base, EARLIER)()


def test_request_in_a_command_is_refused_with_the_advice_to_use_direct():
    jobs = Queue(str)
    with pytest.raises(ConfigurationError, match=r"put\.direct"):
        Running(holder(), jobs).change(lambda self: jobs.put("a"))


# -- one record in two rows


class Model(pydantic.BaseModel):
    cents: int = 0


class Struct(msgspec.Struct):
    cents: int = 0


class Typed(TypedDict):
    cents: int


def containers(kind):
    class Pair(NamedTuple):
        first: kind

    frozen = msgspec.defstruct("Frozen", [("inner", kind | None)], frozen=True)
    return [
        (kind, lambda record: record),
        (list[kind], lambda record: [record]),
        (dict[str, tuple[int, kind]], lambda record: {"a": (1, record)}),
        (Pair, Pair),
        (tuple[frozen, ...], lambda record: (frozen(None), frozen(record))),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Account, Model, Struct, Typed])
@pytest.mark.parametrize(("one", "other"), [(0, 0), (0, 1), (1, 2), (2, 3), (3, 4), (4, 0), (4, 4)])
def test_one_record_in_two_rows_is_refused(kind, one, other):
    (first, wrap_first), (second, wrap_second) = containers(kind)[one], containers(kind)[other]

    def change(rules, is_shared):
        def body(self):
            self.first[1] = wrap_first(record := kind(cents=1))
            self.second[2] = wrap_second(record if is_shared else kind(cents=1))

        Running(holder(first=Table[int, first], second=Table[int, second]), rules=rules).change(body)

    change(Rule.OWN_VIEWS, is_shared=False)
    with pytest.raises(InvalidRequest, match=r"Holder\.second\[2\] cannot be stored: .* Holder\.first\[1\]"):
        change(Rule.OWN_VIEWS, is_shared=True)
    if one or other:
        change(EARLIER, is_shared=True)


def test_record_may_move_to_another_row_or_be_twice_in_one():
    machine = Running(holder(rows=Table[int, list[Account]]))
    machine.change(lambda self: self.rows.update({1: [Account(1)] * 2, 2: []}))
    machine.change(lambda self: self.rows[2].append(self.rows[1].pop()))
    with pytest.raises(InvalidRequest, match="shares a record"):
        machine.change(lambda self: self.rows[2].extend(self.rows[1]))
    assert dict(machine.replica.rows) == {1: [Account(1)], 2: [Account(1)]}


# -- global names


class Stock(Transactional):
    taken: Table[str, int]
    total: int
    changes = Events(str)

    @command
    def take(self, name: str) -> None:
        self.taken[name] = self.taken.get(name, 0) + 1


class Orders(Transactional):
    @command
    def place(self) -> tuple[int, int, int, bool]:
        stock.take.direct("pear")
        stock.total += 1
        position = stock.changes.emit("pear")
        Context(stock).after(1, stock.take, "fig")
        mails.put.direct("at once")
        job = mails.put.direct("later", delay_s=60)
        return stock.taken["pear"], stock.total, job, position == stock.changes.position


stock, mails = Stock(), Queue(str, "mails")
stock.total = 10
SERVICE_ORDERS = Orders()
SERVICE = Service(SERVICE_ORDERS, stock, mails)


@pytest.mark.slow
def test_global_name_means_the_object_of_the_running_group():
    groups = [(Orders(), Stock(), Queue(str, "mails")) for _ in range(2)]
    for orders, own_stock, own_mails in groups:
        machine = Machine(orders, own_stock, own_mails)
        assert [machine.call(orders.place) for _ in range(2)] == [(1, 1, 2, True), (2, 2, 4, True)]
        assert (len(machine.objects.timers.calls), Stock.changes.events(own_stock)) == (4, ["pear"] * 2)
    with pytest.raises(ConfigurationError, match="does not have"):
        Machine(orders := Orders(), Stock(), rules=EARLIER).call(orders.place)


@pytest.mark.slow
def test_global_name_in_a_plain_command_means_the_object_of_its_node():
    class Plain(Replicated):
        @command
        def place(self) -> None:
            stock.take.direct("pear")

        @query
        def taken(self) -> dict[str, int]:
            return dict(stock.taken)

    with Cluster(1, machine=lambda: Objects([Plain(), Stock()])) as cluster:
        cluster.start().leader()
        cluster.attach(Plain()).place.wait()
        assert dict(cluster.machine(1).objects["Stock"].taken) == {"pear": 1}
        assert cluster.attach(Plain()).taken.wait() == {"pear": 1}


@pytest.mark.slow
def test_unit_test_leaves_nothing_in_the_objects_of_a_service():
    for _ in range(2):
        orders = Orders()
        assert [orders.place.direct() for _ in range(2)] == [(1, 11, 2, True), (2, 12, 4, True)]
        with SERVICE.testing():
            assert (mails.count.wait().waiting, mails.count.wait().delayed) == (0, 0)
            assert SERVICE_ORDERS.place.wait() == (1, 11, 2, True)
