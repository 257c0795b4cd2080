"""A leader or a caller that lacks a field neither loses nor misplaces its values.

The model runs each command on plain dictionaries with the classes that have the field.
"""

import re
from random import Random
from types import SimpleNamespace

import pytest

from tests.classes.upgrades.callers import Cluster
from totora import InvalidRequest, VersionTooNew
from totora.classes.program.possible_copies import PossibleCopies
from totora.raft.client.diagnosis import describe_additions

PROGRAM = """
from dataclasses import dataclass
import msgspec
from totora import Context, Events, Table, Transactional, command, evolved, query
from totora.objects import Queue

@evolved(renamed={{"n": "number"}})
{frozen}
    n: int
    #note: str = ""

{mutable}
    main: Card
    way: Card | int
    cards: list[Card]
    named: dict[int, Card]
    pair: tuple[int, Card]
    tags: {tags}[Card]
    #note: str = ""

class Leaf(msgspec.Struct, tag=True):
    n: int = 0
    #note: str = ""

class Tree(msgspec.Struct, tag=True):
    inner: Leaf | None
    #note: str = ""

def new_row(card, **more):
    cards, named = [card(2), card(1), card(1)], {{1: card(1), 2: card(1)}}
    return Row(main=card(1), way=card(1), cards=cards, named=named, pair=(0, card(1)), tags={tags}([card(1), card(2)]), **more)

def copy(row):
    return Row(main=row.main, way=row.way, cards=row.cards, named=row.named, pair=row.pair, tags=row.tags)

def shown(value):
    if isinstance(value, Card | Row):
        return {{name: shown(getattr(value, name)) for name in type(value).__annotations__}}
    if hasattr(value, "items"):
        return {{str(key): shown(each) for key, each in value.items()}}
    if isinstance(value, set):
        return sorted(map(shown, value), key=repr)
    return list(map(shown, value)) if isinstance(value, list | tuple) else value

def run(self, case, code, **names):
    keys = dict(a=(case, 0), b=(case, 1), c=(case, 2))
    exec(code, globals() | names | keys | dict(case=case, rows=self.rows, spare=self.spare, self=self))

class Shop(Transactional):
    rows: Table[tuple[int, int], Row]
    spare: Table[int, Card]
    latest: dict[int, Card]
    trees: Table[int, Tree | Leaf]
    sent = Events(Card)

    @command
    def do(self, case: int, code: str, given: Row | None = None) -> None:
        later = lambda card: Context(self).after(9_000, self.keep, card)
        run(self, case, code, given=given, over=lambda old, new: new, emit=self.sent.emit, job=JOBS.put.direct, later=later)

    @command
    def keep(self, card: Card) -> None:
        del self.spare[0]
        self.spare[0] = card

    @command
    def plant(self, key: int, tree: Tree | Leaf) -> None:
        self.trees[key] = tree

    @query
    def all_trees(self) -> list[Tree | Leaf]:
        return list(self.trees.values())

    @query
    def count(self) -> int:
        return len(self.rows)

    @query
    def state(self, case: int) -> list:
        return shown([self.rows.prefix((case,)), self.spare.get(case), self.latest.get(case)])

def objects():
    return [Shop(), Queue(Card, "jobs")]

JOBS = Queue(Card, "jobs")
Shop.names = staticmethod(lambda: globals())
"""
STYLES = {
    "dataclass": ("@dataclass(frozen=True)\nclass Card:", "@dataclass\nclass Row:"),
    "struct": (
        "class Card(msgspec.Struct, frozen=True, array_like=True, tag=True):",
        "class Row(msgspec.Struct, omit_defaults=True, rename='upper'):",
    ),
    "pydantic": (
        "class Card(__import__('pydantic').BaseModel, frozen=True):",
        "class Row(__import__('pydantic').BaseModel, extra='forbid'):",
    ),
}
FILL = """
choice = __import__("random").Random(case)
note = lambda: f"note {choice.getrandbits(30)}" * (choice.random() < 0.7 or not case)
card = lambda n: Card(n=n, note=note())
rows[a], rows[b] = new_row(card, note=note()), new_row(card, note=note())
spare[case], self.latest[case] = card(1), card(1)
"""
MOVES = [
    "rows[a], rows[b] = rows[b], rows[a]",
    "rows[a].main, spare[case] = spare[case], rows[a].main",
    "rows[a].named[1], self.latest[case] = self.latest[case], rows[a].named[1]",
    "rows[a].named, rows[b].named = rows[b].named, rows[a].named",
    "a, b = b, a",
    "rows[c] = rows.pop(a); a, c = c, a",
    "rows[a].cards.reverse()",
    "rows[a].cards = sorted(rows[a].cards, key=lambda each: each.n)",
    "rows[b].cards.append(rows[a].cards.pop())",
    "rows[a].named[3] = rows[b].pair[1]",
    "rows[a].cards += sorted(rows[a].tags, key=lambda each: each.n); rows[a].tags.clear()",
    "del rows[a].cards[0]",
    "emit(rows[a].main)",
    "job(spare[case])",
]
ENDS = [
    "rows[a].way = 5",
    "del rows[a]",
    "job(spare.pop(case))",
    "rows[a] = over(rows[a], copy(rows[a]))",
    "rows[a] = over(rows[a], given)",
    "given.cards, given.pair, given.tags = rows[a].cards, rows[a].pair, rows[a].tags; rows[a] = over(rows[a], given)",
    "rows[a].way = over(rows[a].way, Card(n=9))",
    "rows[a].named = over(rows[a].named, given.named)",
    "rows[a].named[1] = over(rows[a].named[1], given.main)",
    "spare[case] = over(spare[case], given.main); emit(spare[case])",
    "rows[a].cards.append(spare[case]); spare[case] = over(spare[case], given.main)",
    "self.latest[case] = over(self.latest[case], Card(n=9))",
    "rows[a].cards.insert(0, given.main)",
    "rows[a].cards[0] = given.main",
    "rows[a].tags = given.tags",
    "rows[c] = copy(rows.pop(a))",
    "rows[a] = copy(rows.pop(a))",
    "del spare[case]; spare[case] = given.main",
    "del rows[a].named[2]; rows[a].named[2] = Card(n=9)",
    "rows[a].named.clear(); rows[a].named.update(given.named)",
    "self.latest[case] = Card(n=self.latest.pop(case).n)",
    "emit(Card(n=spare.pop(case).n))",
    "later(Card(n=spare.pop(case).n))",
]


class Model:
    """The data of one command."""

    def __init__(self, names, case):
        self.names, self.case, self.events, self.jobs = names, case, [], []
        self.shop = SimpleNamespace(rows={}, spare={}, latest={})
        self.run(FILL)

    def run(self, code):
        calls = {"emit": self.events.append, "job": self.jobs.append, "later": id, "over": self.over}
        self.names["run"](self.shop, self.case, code, given=given_by(self.names), **calls)

    def over(self, old, new):
        """What an UPDATE of the known fields stores."""
        if isinstance(new, dict):
            return {key: self.over(old.get(key), each) for key, each in new.items()}
        if type(old) is not type(new) or not hasattr(new, "note"):
            return new
        fields = {
            name: self.over(getattr(old, name), getattr(new, name)) for name in type(new).__annotations__
        }
        return type(new)(**fields | {"note": old.note})

    def lists(self):
        """The cards in each collection without keys, by its row and field."""
        return {
            (key, name): [each for each in getattr(row, name) if each != 0]
            for key, row in self.shop.rows.items()
            for name in ("cards", "pair", "tags")
        }

    def state(self):
        shop = self.shop
        return self.names["shown"]([shop.rows, shop.spare.get(self.case), shop.latest.get(self.case)])


def given_by(names):
    return names["new_row"](lambda n: names["Card"](n=n + 10))


def replaces_noted_card(before, after):
    """Whether a collection has lost a note, and got a card of `given_by`. The arguments are `Model.lists`."""
    return any(
        notes_in(before.get(place)) - notes_in(cards) and any(each.n > 10 for each in cards)
        for place, cards in after.items()
    )


def notes_in(state):
    return set(re.findall(r"note \d+", repr(state)))


def run_lacking(style, lacking, count, scenario, edit=str):
    """Fill in the data of the cases. `scenario` gets the new and the old objects, and returns a check for afterwards."""
    frozen, mutable = STYLES[style]
    # A node cannot lack a field of the members of a set.
    old = PROGRAM.format(frozen=frozen, mutable=mutable, tags="set" if lacking == "caller" else "list")
    new = edit(old.replace("#note", "note"))
    cluster = Cluster()

    async def whole(world):
        for source in (new,) if lacking == "caller" else (old, new):
            await cluster.deploy(source, 1, 2, 3)
            await cluster.lead(1)
            await world.sleep(3)
        shop, jobs = cluster.objects[1]
        for case in range(count):
            await shop.do(case, FILL)
        await shop.do(0, "emit(spare[0]); job(spare[0])")
        await shop.do(0, "self.trees.update({0: Tree(Leaf(0, 'c'), 'a'), 1: Leaf(0, 'd')})")
        if lacking == "leader":
            await cluster.deploy(old, 2)
            await world.sleep(3)
            await cluster.lead(2)
        try:
            await scenario(shop, jobs, (await cluster.client(old, 2))[0])
        finally:
            await cluster.clients[0].stop()
        assert cluster.hosts[2 if lacking == "leader" else 1].role == "leader"

    cluster.world.run(whole)


both_sides = pytest.mark.parametrize("lacking", ["leader", "caller"])


@pytest.mark.release
@both_sides
@pytest.mark.parametrize(
    ("style", "rounds"),
    [("dataclass", 1), *((each, 4) for each in STYLES)],
)
def test_random_commands_are_exact_and_possible_copies_are_reported(style, rounds, lacking, monkeypatch):
    reported = set()
    monkeypatch.setattr(PossibleCopies, "report", lambda self, command, fields: reported.update(fields))

    async def scenario(shop, jobs, old):
        choice, names, position = Random(style + lacking), shop.names(), shop.sent.position
        events, added = [], [value async for _, value in jobs.items()]
        for case, end in enumerate(ENDS * rounds):
            steps = [*choice.sample(MOVES, choice.randrange(4)), end]
            before = (model := Model(names, case)).state()
            rows, lists = dict(model.shop.rows), model.lists()
            code = "\n".join(steps)
            # A row takes its lists along when it moves, so find the keys that they have before the last step.
            model.run("\n".join([*steps[:-1], "self.moved = dict(rows)", end]))
            moved = {old: new for old in rows for new, row in model.shop.moved.items() if row is rows[old]}
            lists = {(moved[key], name): cards for (key, name), cards in lists.items()}
            keeps_latest = (
                "insert(0" in end
                and "del rows[a].cards[0]" not in steps
                and not re.search("reverse|sorted", code)
            )
            if replaces_noted_card(lists, model.lists()) and not keeps_latest:
                with pytest.raises((InvalidRequest, VersionTooNew), match=r"could reset `Card\.note`"):
                    await old.do(case, code, given_by(old.names()))
                assert await shop.state(case) == before, code
                continue
            is_swapped = "over" in end and bool(set(steps) & set(MOVES[:4]))
            creates = bool(re.search("given|copy|Card", end))
            may_lose = creates and bool(notes_in(before) - notes_in(model.state()))
            reported.clear()
            await old.do(case, code, given_by(old.names()))
            # Inside a row, several assignments to one place count as one. The model counts each.
            if not is_swapped:
                assert await shop.state(case) == model.state(), code
                is_row_of_cards = "copy" in end and "del " in code  # A row is no copy of a card.
                is_unread = end.startswith("del spare") and not any("spare" in each for each in steps[:-1])
                assert bool(reported) == (may_lose and not is_unread) or is_row_of_cards, code
            events += model.events
            added += model.jobs
        assert [value async for _, value in jobs.items()] == added
        stream = shop.sent.listen(after=position)
        assert [(await anext(stream)).value for _ in events] == events
        await stream.aclose()

    run_lacking(style, lacking, len(ENDS) * rounds, scenario)


@pytest.mark.release
@both_sides
def test_deleted_row_passes_nothing_on(lacking):
    async def scenario(shop, _, old):
        await old.keep(old.names()["Card"](1))
        assert (await shop.state(0))[1] == {"n": 1, "note": ""}

    run_lacking("dataclass", lacking, 1, scenario)


@pytest.mark.release
@both_sides
def test_dictionary_is_replaced_by_one_with_other_keys(lacking):
    async def scenario(shop, _, old):
        for key in 1, 2:
            await old.do(0, f"self.latest = {{{key}: Card(n=7)}}")
            assert (await shop.state(key))[2] == {"n": 7, "note": ""}
        assert (await shop.state(0))[2] is None

    run_lacking("dataclass", lacking, 1, scenario)


@pytest.mark.release
@both_sides
def test_member_of_a_union_takes_values_only_from_its_own_class(lacking):
    async def scenario(shop, _, old):
        leaf, tree = old.names()["Leaf"], old.names()["Tree"]
        await old.plant(0, tree(leaf(1)))
        await old.plant(1, tree(None))
        new_leaf, new_tree = shop.names()["Leaf"], shop.names()["Tree"]
        assert await shop.all_trees() == [new_tree(new_leaf(1, "c"), "a"), new_tree(None)]
        await old.plant(0, leaf(2))
        assert await shop.all_trees() == [new_leaf(2), new_tree(None)]

    run_lacking("dataclass", lacking, 1, scenario)


@pytest.mark.release
def test_code_of_a_record_neither_resets_nor_rejects_a_stored_value():
    code = """
    def __post_init__(self):
        object.__setattr__(self, "note", self.note or "filled")
        if self.n == 12 and self.note != "filled":
            raise ValueError("no note is allowed")"""

    async def scenario(shop, _, old):
        before = (await shop.state(0))[1]
        await old.do(0, "spare[0] = given.main", given_by(old.names()))
        with pytest.raises(InvalidRequest, match="no note is allowed"):
            await old.do(0, "spare[0] = given.cards[0]", given_by(old.names()))
        assert (await shop.state(0))[1] == before | {"n": 11}

    run_lacking("dataclass", "caller", 1, scenario, lambda new: new.replace('str = ""', 'str = ""' + code, 1))


ORDERS = """
from msgspec import Struct
from totora import Table, Transactional, command, query

class Order(Struct):
    count: int
    # field

class Shop(Transactional):
    orders: Table[int, Order]

    @command
    def save(self, id: int, order: Order) -> None:
        self.orders[id] = order

    @command
    def move(self, id: int, order: Order) -> None:
        del self.orders[id]
        self.orders[id + 1] = order

    @command
    def copy(self, id: int) -> None:
        self.orders[id + 1] = Order(self.orders.pop(id).count)

    @query
    def get(self, id: int) -> Order | None:
        return self.orders.get(id)

def objects():
    return [Shop()]

Shop.Order = Order
"""
"""A program that starts much faster than `PROGRAM`, so that `make test` can afford its test."""


def test_caller_that_lacks_a_field_does_not_reset_it():
    new = ORDERS.replace("# field", "paid: int = 0")
    cluster = Cluster()

    async def scenario(_):
        await cluster.deploy(new, 1, 2, 3)
        await cluster.world.elected()
        (shop,) = cluster.objects[1]
        await shop.save(0, shop.Order(count=1, paid=70))
        (old,) = await cluster.client(ORDERS)
        try:
            await old.save(0, old.Order(count=2))
            assert await shop.get(0) == shop.Order(count=2, paid=70)
        finally:
            await cluster.clients[0].stop()

    cluster.world.run(scenario)


@pytest.mark.parametrize("mark", ["", "@evolved(removed={'paid': 2})\n"])
def test_leader_that_lacks_or_removes_a_field_updates_and_deletes_rows(mark):
    """It reports the one command that has read the record which it deletes."""
    with_field = ORDERS.replace("# field", "paid: int = 0")
    without = ORDERS.replace("class Order", f"from totora import evolved\n{mark}class Order")
    cluster = Cluster()

    async def deploy(source):
        await cluster.start(source, 1, 2, 3, hold=True)
        await cluster.world.elected()
        await cluster.world.sleep(3)
        return cluster.objects[1][0]

    def reports():
        return [each for status in cluster.statuses() for each in status.possible_copies]

    async def scenario(world):
        await deploy(with_field if mark else without)
        shop = await deploy(with_field)
        for id in 0, 10, 20:
            await shop.save(id, shop.Order(count=1, paid=70))

        shop = await deploy(without)
        await shop.save(0, shop.Order(count=2))
        await shop.move(10, shop.Order(count=3))
        assert not reports()
        await shop.copy(20)
        assert len(reports()) == 1
        (report,) = reports()
        assert re.search(r"Shop\.copy.*Order\.paid", report)
        assert any(
            report in line for line in describe_additions({each.id: each for each in cluster.statuses()})
        )
        logged = [
            (each["command"], each["field"]) for *_, event, each in world.log if event == "possible_copy"
        ]
        assert logged == [("Shop.copy", "Order.paid")]

        shop = await deploy(with_field)
        assert [await shop.get(id) for id in (0, 10, 11, 21)] == [
            shop.Order(count=2, paid=70),
            None,
            shop.Order(count=3),
            shop.Order(count=1),
        ]

    cluster.world.run(scenario)


PASSING = """
from msgspec import Struct
from totora import Context, Events, Table, Transactional, command, evolved, query
from totora.objects import Queue

# mark
class Order(Struct):
    count: int
    # field

class Shop(Transactional):
    orders: Table[int, Order]
    sent = Events(Order)

    @command
    def save(self, id: int, order: Order) -> None:
        self.orders[id] = order

    @command
    def to_timer(self, id: int) -> None:
        Context(self).after(1, self.save, id, self.orders.pop(id))

    @command
    def remind(self, id: int) -> None:
        Context(self).after(1, self.save, id, self.orders[id])

    @command
    def to_event(self, id: int) -> None:
        self.sent.emit(self.orders.pop(id))

    @command
    def to_job(self, id: int) -> None:
        JOBS.put.direct(self.orders.pop(id))

    @query
    def get(self, id: int) -> Order | None:
        return self.orders.get(id)

def objects():
    return [Shop(), Queue(Order, "jobs")]

JOBS = Queue(Order, "jobs")
Shop.Order = Order
"""


@pytest.mark.release
def test_held_removal_keeps_values_in_events_and_jobs_and_reports_a_timer():
    with_field = PASSING.replace("# field", "paid: int = 0")
    removing = PASSING.replace("# mark", "@evolved(removed={'paid': 2})")
    cluster = Cluster()

    async def deploy(source, *, hold):
        await cluster.start(source, 1, 2, 3, hold=hold)
        await cluster.world.elected()
        await cluster.world.sleep(4)
        return cluster.objects[1]

    async def scenario(_):
        shop, _ = await deploy(with_field, hold=False)
        for id in 1, 2, 3, 4:
            await shop.save(id, shop.Order(count=id, paid=70))
        position = shop.sent.position

        shop, _ = await deploy(removing, hold=True)
        await shop.remind(1)
        await shop.to_timer(4)
        (report,) = (
            text for host in cluster.hosts.values() for text in host.running.status().possible_copies
        )
        assert "Shop.to_timer" in report
        assert "Order.paid" in report
        await shop.to_event(2)
        await shop.to_job(3)

        shop, jobs = await deploy(with_field, hold=False)
        assert await shop.get(1) == shop.Order(count=1, paid=70)
        stream = shop.sent.listen(after=position)
        assert (await anext(stream)).value == shop.Order(count=2, paid=70)
        await stream.aclose()
        assert [value async for _, value in jobs.items()] == [shop.Order(count=3, paid=70)]

        shop, _ = await deploy(removing, hold=False)
        await shop.to_timer(1)

    cluster.world.run(scenario)


@pytest.mark.release
def test_timer_with_a_lacked_field_is_refused_only_if_its_row_stays():
    cluster = Cluster()

    async def deploy(source):
        await cluster.start(source, 1, 2, 3)
        await cluster.world.elected()
        await cluster.world.sleep(4)
        return cluster.objects[1][0]

    async def scenario(_):
        await deploy(PASSING)
        shop = await deploy(PASSING.replace("# field", "paid: int = 0"))
        await shop.save(1, shop.Order(count=1, paid=70))
        shop = await deploy(PASSING)
        with pytest.raises(VersionTooNew, match=r"Order\.paid.* in a timer"):
            await shop.remind(1)
        await shop.to_timer(1)
        assert any(host.running.status().possible_copies for host in cluster.hosts.values())

    cluster.world.run(scenario)
