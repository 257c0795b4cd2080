"""Tests that a restored object equals one that has not restarted, whatever its `prepare()` does to the state."""

from collections import defaultdict
from copy import copy, deepcopy
from dataclasses import dataclass
from heapq import heapify, heappush

import pydantic
import pytest

from tests.classes.upgrades.bookings import Service
from totora import ConfigurationError, Replicated, command, migration
from totora.classes.objects import Objects
from totora.classes.saving.footer import check_restored, footer_of
from totora.classes.values.attributes import PART
from totora.machines import Buckets


@dataclass(order=True)
class Job:
    due: int
    attempts: int = 0


@dataclass
class Index:
    heap: list[int]


class User(pydantic.BaseModel):
    name: str
    is_online: bool = False


class CheckedUser(User, validate_assignment=True):
    pass


def fill(timers):
    timers.heap = sorted(timers.due)


def timers(body, title="same"):
    """A class with several indexes, and this code in `prepare()`."""
    scope = {each.__name__: each for each in (fill, heapify, copy, deepcopy, defaultdict, Job)}
    exec(f"def prepare(self):\n {body}", scope)  # noqa: S102

    class Timers(Replicated):
        TITLE = title
        due: set[int]
        heap: list[int]
        index: Index = Index([])
        total: float
        jobs: list[Job]
        by_due: dict[int, Job]
        names: Buckets[list[int]]
        prepare = scope["prepare"]

        @command
        def add(self, second: int) -> int:
            self.due.add(second)
            heappush(self.heap, second)
            heappush(self.index.heap, second)
            heappush(self.jobs, self.by_due.setdefault(second, Job(second)))
            self.names.setdefault("all", []).append(second)
            self.total += second / 10
            self.by_due[min(self.by_due)].attempts += 1
            return self.heap[0]

    return Timers


REORDERS = [
    "fill(self)",
    "self.heap.sort()",
    "self.index.heap = sorted(self.due)",
    "heap = self.heap; heap.clear(); heap.extend(sorted(self.due))",
    "vars(self).update(heap=sorted(self.due))",
    "self.jobs.sort()",
    "self.jobs = sorted(deepcopy(self.jobs)); self.by_due = {job.due: job for job in self.jobs}",
]
ALTERS = [
    "self.total = sum(self.due) * 0.1",  # It is rounded differently.
    "self.heap = [each for each in self.heap if each > 1]; heapify(self.heap)",
    "self.jobs[:] = [job for job in self.jobs if job.due > 1]",
    "self.heap = []; len(self.due)",
    "self.due.clear()",
    "self.index.heap.append(0)",
    "for job in self.jobs: job.attempts = 0",
    "self.by_due = defaultdict(lambda: Job(0))",
    "self.names.clear()",
    "self.names.get('all', []).clear()",
    "self.total = self.total and 'no number'",
]
WRAPS = "self.by_due = defaultdict(lambda: Job(0), self.by_due)"
OTHERS = ["pass", "self.heap = copy(self.heap)", "self.by_due = dict(sorted(self.by_due.items()))", WRAPS]


def filled(kind):
    original = kind()
    for second in (3, 2, 1):
        original.add.direct(second)
    return original


def restored(original, kind=None, without=None):
    """without: the prefix of parts that the writer did not know."""
    parts = Objects([original]).snapshot()
    replica = (kind or type(original))()
    Objects([replica]).restore(each for each in parts if PART.decode(each)[1][:1] != without)
    return replica


def state(replica):
    """All values, with their order and classes."""
    values = {name: getattr(replica, name) for name in type(replica).__annotations__}
    return repr(values | {"due": sorted(replica.due), "by_due": list(replica.by_due.items())}), type(
        replica.by_due
    )


@pytest.mark.slow
@pytest.mark.parametrize("body", REORDERS + ALTERS + OTHERS)
def test_restored_object_continues_like_the_original(body):
    original = filled(timers(body))
    replica = restored(original)
    assert state(replica) == state(original)
    assert replica.add.direct(0) == original.add.direct(0)
    assert state(replica) == state(original)
    assert Objects([replica]).checksums() == Objects([original]).checksums()


@pytest.mark.slow
@pytest.mark.parametrize("body", ALTERS)
def test_references_of_computed_attributes_stay_valid(body):
    original = filled(timers(f"self.last = self.jobs[-1:]\n {body}\n self.view = self.heap"))
    replica = restored(original)
    assert state(replica) == state(original)
    assert replica.last[0] is replica.jobs[-1]
    assert replica.view is replica.heap


@pytest.mark.slow
def test_computed_positions_stay_valid():
    original = filled(timers("self.heap.sort(); self.at = {each: at for at, each in enumerate(self.heap)}"))
    replica = restored(original)
    assert [replica.at[each] for each in replica.heap] == [0, 1, 2]
    assert Objects([original]).checksums().keys() - Objects([replica]).checksums().keys() == {"Timers.heap"}
    assert "Timers.heap" not in Objects([restored(replica, timers("pass"))]).checksums()


@pytest.mark.slow
@pytest.mark.parametrize("body", [*REORDERS, *ALTERS, *OTHERS, "self.jobs = deepcopy(self.jobs)"])
def test_each_difference_that_stays_is_reported(body):
    original = filled(timers(f"{body}\n self.at = dict(enumerate(self.heap))"))
    for _ in range(2):  # The second snapshot names the attributes that are not compared.
        replica = restored(original)
        is_same = state(replica) == state(original) and replica.jobs[0] is replica.by_due[1]
        assert bool(replica.__totora__.saved.changed_by_prepare) == (body in ALTERS or not is_same)
        original.__totora__.saved.uncompared = replica.__totora__.saved.uncompared


def test_only_the_attribute_that_prepare_changes_is_reported():
    original = filled(timers("self.jobs.sort(); self.at = list(self.jobs)"))
    original.total = 1  # An integer in a float needs a correction, like the shared jobs.
    assert restored(original).__totora__.saved.changed_by_prepare == ["jobs"]


def test_constant_that_prepare_assigns_is_unchanged():
    kind = timers("self.heap = self.EMPTY")
    kind.EMPTY = []
    (original := kind()).heap = [1]
    assert (restored(original).heap, kind.EMPTY) == ([1], [])


@pytest.mark.slow
def test_prepare_may_convert_a_snapshot_of_an_earlier_release():
    replica = restored(
        filled(timers("pass")), timers("self.heap = [-each for each in self.heap]"), without="~"
    )
    assert replica.heap == [-1, -3, -2]
    assert "Timers.heap" not in Objects([replica]).checksums()
    assert replica.__totora__.saved.changed_by_prepare == ["heap"]


@pytest.mark.slow
def test_new_attribute_that_prepare_fills_is_compared():
    class Timers(timers("self.numbers = sorted(self.due)")):
        numbers: list[int]

    replica = restored(filled(timers("pass")), Timers)
    assert replica.numbers == [1, 2, 3]
    assert "Timers.numbers" in Objects([replica]).checksums()


@pytest.mark.slow
@pytest.mark.parametrize(
    "body",
    [
        "self.by_tens = self.by_tens or defaultdict(dict)",
        "self.by_tens = defaultdict(lambda: defaultdict(lambda: 0)); [self.by_tens[0][each] for each in self.due]",
    ],
)
def test_factories_that_prepare_supplies_stay(body):
    class Timers(timers(body)):
        by_tens: dict[int, dict[int, int]]

    (original := filled(Timers)).by_tens[0][1] = 1
    replica = restored(original)
    assert type(replica.by_tens) is defaultdict
    assert type(replica.by_tens[0]) is type(original.by_tens[0])


@pytest.mark.slow
@pytest.mark.parametrize("model", [User, CheckedUser])
@pytest.mark.parametrize("fields", [{}, {"is_online": True}])
@pytest.mark.parametrize("cache", [None, {}])
def test_assigned_field_of_a_model_stays_unset(model, fields, cache):
    class Users(Replicated):
        users: list[model]

        def prepare(self):
            self.cache = cache
            for user in self.users:
                user.is_online = False

        @command
        def add(self) -> None:
            self.users += [model(name="Ann"), model(name="Bob", **fields)]

    (original := Users()).add.direct()
    dumps = [user.model_dump(exclude_unset=True) for user in restored(original).users]
    assert dumps == [{"name": "Ann"}, {"name": "Bob", **fields}]


def test_prepare_that_only_reads_causes_no_encoding(monkeypatch):
    original = filled(timers("self.count = len(self.heap)"))
    monkeypatch.delattr("totora.classes.plain.preparing.Capture")
    assert restored(original).count == 3


def test_prepare_is_called_once_for_a_new_object():
    calls = []

    class Prices(Replicated):
        prices: dict[str, int]

        def prepare(self):
            calls.append(self)

    assert [Prices()] == calls


def with_timers(service, body):
    service.deploy(timers(body))
    for second in (3, 2, 1):
        service.ask(3, "add", second)
    return service.advance(8)


@pytest.mark.slow
@pytest.mark.parametrize("body", [REORDERS[0], "self.jobs.sort(); self.at = list(self.jobs)"])
def test_restore_raises_no_alarm(body):
    with Service() as service:
        with_timers(service, body)
        # The second restore finds the state that the first has left.
        for second in 4, 5:
            service.call(lambda node: node.snapshot(), at=3)
            assert service.stop(3).deploy(timers(body), 3).ask(3, "add", second) == 1
            assert not service.advance(8).events("diverged")
        assert bool(service.events("not_restorable")) == ("self.at" in body)


@pytest.mark.slow
@pytest.mark.parametrize("body", [REORDERS[0], OTHERS[2], "fill(self); self.count = len(self.heap)"])
def test_edit_keeps_the_order(body):
    with Service() as service:
        assert with_timers(service, body).stop(3).deploy(timers(body, "edited"), 3).ask(3, "add", 4) == 1
        assert state(service.advance(8).objects[3]) == state(service.objects[1])
        assert not service.events("diverged")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("pass", "self.heap.sort(); self.at = list(self.heap)"),
        ("self.heap.sort()", "self.heap = sorted(self.heap)[:2]"),
        (WRAPS, f"{WRAPS}; self.by_due.pop(1, None)"),
    ],
)
def test_edited_prepare_that_changes_the_state_is_refused(before, after):
    with (
        Service() as service,
        pytest.raises(ConfigurationError, match=r"Timers\.(heap|by_due).*need not rebuild"),
    ):
        with_timers(service, before).stop(3).deploy(timers(after, "edited"), 3)


@pytest.mark.slow
@pytest.mark.parametrize("body", ALTERS[1:4:2])
def test_changed_values_are_kept_and_reported(body):
    with Service() as service:
        with_timers(service, body).call(lambda node: node.snapshot(), at=3)
        assert service.stop(3).deploy(timers(body), 3).objects[3].heap == [1, 3, 2]
        assert service.ask(3, "add", 4) == 1
        assert not service.advance(8).events("diverged")
        assert (
            "prepare() changes the stored values of Timers.heap"
            in service.events("not_restorable")[0]["cause"]
        )
        with pytest.raises(ConfigurationError, match=r"Timers\.heap"):
            service.stop(3).deploy(timers(body, "edited"), 3)


def shop_and_stock(hook):
    """Two objects. hook: the code of the shop that resets the stock; None: there is none."""

    class Stock(Replicated):
        held: dict[str, int]

        @command
        def hold(self, name: str) -> None:
            self.held[name] = 1

    stock = Stock()

    @dataclass
    class Order:
        number: int

        if hook == "__post_init__":

            def __post_init__(self):
                stock.held.clear()

    class Shop(Replicated):
        orders: list[Order]

        if hook == "prepare":

            def prepare(self):
                stock.held.clear()

    (shop := Shop()).orders.append(Order(1))
    stock.hold.direct("pear")
    return Objects([shop, stock])


@pytest.mark.slow
@pytest.mark.parametrize("hook", ["prepare", "__post_init__"])
def test_change_of_another_object_is_refused_or_reported(hook):
    capture = shop_and_stock(None).capture()
    parts = list(capture.parts())
    (footer,) = footer_of(capture.verify_all(parts), 1)
    # `__post_init__` changes the objects that were restored before its own.
    parts.sort(key=lambda part: PART.decode(part)[:2] == ("Shop", "orders"))
    (machine := shop_and_stock(hook)).restore(iter(parts))
    assert check_restored(machine.objects, footer, 1) == ["Stock.held"]
    with pytest.raises(ConfigurationError, match=r"changes the stored values of Stock\.held"):
        check_restored(machine.objects, footer, 2)


@pytest.mark.parametrize(("body", "heap"), [("fill(self)", [1, 2, 3, 9]), ("self.heap = []", None)])
def test_prepare_follows_a_migration_unless_it_resets_the_state(body, heap):
    class Timers(timers(body)):
        @migration(2)
        def add_one(self):
            self.due.add(9)

    objects = Objects([replica := filled(Timers)])
    if heap is None:
        with pytest.raises(ConfigurationError, match=r"prepare\(\) resets heap"):
            objects.migrate(1, 2)
    else:
        objects.migrate(1, 2)
        assert replica.heap == heap
