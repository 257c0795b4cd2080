"""Rows, jobs, events and the arguments of timers have one definition of "stored as written"."""

import dataclasses
import json
import re
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, MutableSequence, Sequence
from datetime import datetime
from decimal import Decimal
from typing import Any, Generic, NewType, TypeVar

import pydantic
import pytest

from tests.classes.transactions.generated import BERLIN, Colour, Generator, Point, described
from tests.classes.transactions.machines import Running, holder
from totora import Context, Events, InvalidRequest, Table, command, evolved
from totora.errors import LocalFailure
from totora.objects import Queue
from totora.rules import RULES, Rule

T = TypeVar("T")

FORMER = Rule.STORED_AS_WRITTEN - 1


class Row:
    name = "Holder.rows['a']"

    def __init__(self, hint, rules=RULES):
        self.machine = Running(holder(rows=Table[str, hint]), rules=rules)

    def stored(self, value):
        self.machine.change(lambda self: self.rows.update(a=value))
        return self.machine.replica.rows["a"]


class Job:
    name = "Queue.put: job"

    def __init__(self, hint, rules=RULES):
        self.jobs = Queue(hint, "Queue")
        self.machine = Running(holder(), self.jobs, rules=rules)

    def stored(self, value):
        self.machine.change(lambda _: self.jobs.put.direct(value))
        self.encoded = self.jobs.machine.jobs[self.jobs.machine.last].value
        return self.jobs._values.decode(self.encoded, "a job")


class Event:
    name = "Holder.changes.emit: event"

    def __init__(self, hint, rules=RULES):
        self.machine = Running(holder(members={"changes": Events(hint)}), rules=rules)

    def stored(self, value):
        self.machine.change(lambda self: self.changes.emit(value))
        return self.machine.replica._changes_history[0][-1]


class Timer:
    name = "Holder.keep"

    def __init__(self, hint, rules=RULES):
        def keep(self, value: hint) -> None:
            received.append(value)

        self.received = received = []
        self.machine = Running(holder(members={"keep": command(keep)}), rules=rules)

    def stored(self, value):
        self.machine.change(lambda self: Context(self).after(0, self.keep, value))
        timers = self.machine.objects.timers
        self.encoded = timers.calls[timers.last]
        self.machine.call(timers.fire, timers.last, "")
        return self.received.pop()


everywhere = pytest.mark.parametrize("place", [Row, Job, Event, Timer])


def outcome(place, value):
    try:
        return described(place.stored(value))
    except InvalidRequest as error:
        text = str(error)
    assert place.name in text
    return None


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(15), range(15, 150)], ids=["few", "many"])
def test_generated_value_is_read_back_unchanged_or_refused_everywhere(seeds):
    counts = Counter()
    for seed in seeds:
        generator = Generator(seed)
        shape = generator.shape(1 + seed % 3)
        places = [place(shape.hint) for place in (Row, Job, Event, Timer)]
        for fault_rate in (0, 0, 0.05, 0.1, 0.2, 0.5):
            value, expected = generator.case(shape, fault_rate)
            before = described(value)
            found, *others = (outcome(place, value) for place in places)
            assert others == [found] * 3, (seed, before)
            assert found == described(expected) or (found is None and not generator.is_exact), (seed, before)
            assert described(value) == before
            counts[found is None] += 1
    assert min(counts[True], counts[False]) > len(seeds)


@dataclasses.dataclass(eq=False)
class Member:
    id: int

    def __eq__(self, other):
        return self.id == other.id

    def __hash__(self):
        return self.id


@dataclasses.dataclass(eq=False)
class Admin(Member):
    rights: str


@dataclasses.dataclass
class Team:
    members: set[Member] = dataclasses.field(default_factory=set)
    ranks: dict[Member, int] = dataclasses.field(default_factory=dict)
    notes: dict[str, Any] = dataclasses.field(default_factory=dict)


@pytest.mark.slow
@everywhere
@pytest.mark.parametrize(
    ("team", "text"),
    [
        (Team(members={Member(1), Admin(2, "all")}), ".members{...} cannot be stored: it is of type Admin"),
        (Team(ranks={Admin(2, "all"): 1}), ".ranks.keys() cannot be stored: it is of type Admin"),
        (Team(notes={"due": [datetime(2000, 1, 1, tzinfo=BERLIN)]}), ".notes['due'][0] cannot be stored"),
        (Team(notes={"colour": Colour.RED}), ".notes['colour'] cannot be stored: it is of type Colour"),
        (Team(notes={"a": {object()}}), ".notes['a']{...} cannot be stored"),
        (Team(members={Member(1)}, ranks={Member(1): "1"}), ".ranks"),
    ],
)
def test_refusal_names_the_field(place, team, text):
    with pytest.raises(InvalidRequest, match=re.escape(text)):
        place(Team).stored(team)


@dataclasses.dataclass
class Box(Generic[T]):
    item: T


@pytest.mark.slow
@everywhere
@pytest.mark.parametrize(
    ("hint", "value", "expected"),
    [
        (Sequence[int], range(2), [0, 1]),
        (Sequence[Point] | None, (Point(1),), [Point(1)]),
        (Collection[int], (1,), [1]),
        (NewType("Tags", Sequence[str]), ("a",), ["a"]),
        (Box[Sequence[int]], Box((1,)), Box([1])),
        (Box[list[int]], Box((1,)), None),
        (MutableSequence[int], (1,), None),
        (Sequence[int], range(10**15), None),
        (Sequence[str], "ab", None),
        (Collection[str], {"a"}, None),  # Each replica would get another order.
    ],
)
def test_interface_allows_its_classes(place, hint, value, expected):
    assert outcome(place(hint), value) == (expected and described(expected))


@pytest.mark.parametrize("rules", [FORMER, RULES])
def test_initial_value_may_be_anything_that_some_rules_accept(rules):
    initial = {"tags": ("a",), "names": (), "total": 0}
    machine = Running(
        holder(members=initial, tags=Sequence[str], names=Iterable[str], total=Decimal), rules=rules
    )
    machine.restore(machine)
    assert (machine.replica.tags, machine.replica.names, machine.replica.total) == (["a"], [], Decimal(0))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [tuple, deque])
def test_record_in_two_rows_is_found_in_any_sequence(kind):
    place, shared = Row(Sequence[Box[int]]), Box(1)
    with pytest.raises(InvalidRequest, match="rows share no objects"):
        place.machine.change(lambda self: self.rows.update(a=[shared], b=kind([shared])))


def test_class_in_conversion_gets_no_new_refusal():
    machine = Running(holder(keywords={"converted": 2}, rows=Table[str, dict[str, int]]))
    machine.objects.use_version(1)
    machine.change(lambda self: self.rows.update(a=Counter("a")))
    assert machine.replica.rows["a"] == {"a": 1}


class Unprintable(Exception):
    def __str__(self):
        raise SystemExit


def fail(error):
    raise error


FAILURES = {
    "recursion": lambda: json.loads("[" * 200_000),
    "exit": sys.exit,
    "stop": lambda: next(iter(())),
    "base": lambda: fail(BaseException()),
    "unprintable": lambda: fail(Unprintable()),
}


@pytest.mark.slow
@everywhere
@pytest.mark.parametrize("failure", FAILURES.values(), ids=list(FAILURES))
@pytest.mark.parametrize("hook", ["__post_init__", "__hash__", "__eq__", "__getattribute__"])
def test_exception_of_a_record_only_fails_the_command(place, failure, hook):
    def call(*values):
        return failure() if is_failing else usual(*values)

    hooks = {"__post_init__": lambda _: None, "__hash__": lambda _: 0}
    usual, is_failing = hooks.get(hook) or getattr(object, hook), False
    kind = dataclasses.make_dataclass("Record", [("id", int)], eq=False, namespace=hooks | {hook: call})
    place, value = place(set[kind]), {kind(1), kind(2)}
    is_failing = True
    with pytest.raises(InvalidRequest, match="cannot be stored"):
        place.stored(value)


@dataclasses.dataclass
class Document:
    text: str

    def __post_init__(self):
        json.loads(self.text)


@pytest.mark.slow
@everywhere
def test_refusal_names_the_record_that_has_raised(place):
    value = Box([Document("1"), Document("2")])
    value.item[1].text = "[" * 200_000
    with pytest.raises(InvalidRequest, match=r"\.item\[1\] cannot be stored: RecursionError"):
        place(Box[list[Document]]).stored(value)


@dataclasses.dataclass
class Link:
    tags: set[int]
    next: "Link | None" = None


def chain_of(length):
    value = None
    for _ in range(length):
        value = Link({1}, value)
    return value


@pytest.mark.slow
@everywhere
def test_value_may_have_200_levels(place):
    place = place(Link)
    place.stored(chain_of(199))
    with pytest.raises(InvalidRequest, match="200 levels"):
        place.stored(chain_of(200))


def test_command_that_uses_up_the_stack_fails_by_itself():
    def put(frames):
        return put(frames - 1) if frames else place.jobs.put.direct(chain_of(199))

    place = Job(Link)
    with pytest.raises(RecursionError):
        place.machine.change(lambda _: put(sys.getrecursionlimit() - 400))


def test_node_with_too_small_a_stack_does_not_decide():
    place, value, limit = Row(Link), chain_of(199), sys.getrecursionlimit()
    sys.setrecursionlimit(190)
    try:
        with pytest.raises(LocalFailure, match="setrecursionlimit"):
            place.stored(value)
    finally:
        sys.setrecursionlimit(limit)


@pytest.mark.slow
@pytest.mark.parametrize("place", [Job, Timer])
@pytest.mark.parametrize(
    ("hint", "build"),
    [
        (dict[frozenset[int], int], lambda members: {members: 1}),
        (set[tuple[frozenset[int], int]], lambda members: {(members, 1), (members, 2)}),
        (Box[frozenset[float]], Box),
        (
            model := pydantic.create_model("Model", sold=(dict[frozenset[int], int], ...), note=(str, "")),
            lambda members: model.model_construct(sold={members: 1}),
        ),
    ],
)
def test_bytes_do_not_depend_on_the_order_of_sets(place, hint, build):
    one, other, place = frozenset((0, 8, 16)), frozenset((16, 8, 0)), place(hint)
    assert list(one) != list(other)
    assert len({place.stored(build(members)) and place.encoded for members in (one, other)}) == 1


@pytest.mark.slow
def test_order_of_a_set_does_not_depend_on_an_added_field():
    def encoded(kind):
        place = Job(frozenset[kind])
        place.stored(frozenset({kind(size=1), kind(size=2, name="")}))
        return place.encoded

    fields = {"__config__": {"frozen": True}, "size": (int, 0), "name": (str, "")}
    later = evolved(added={"note": 2})(pydantic.create_model("Part", **fields, note=(str, "")))
    assert encoded(pydantic.create_model("Part", **fields)) == encoded(later)


def test_bytes_of_a_job_do_not_depend_on_unset_fields():
    kind = dataclasses.make_dataclass("Job", [("weight", float, 0), ("size", int, 1)])
    place, unset = Job(kind), kind()
    del unset.weight
    assert len({place.stored(each) and place.encoded for each in (kind(), kind(0.0), unset)}) == 1


@pytest.mark.slow
@everywhere
def test_model_keeps_its_unset_fields_and_untyped_tuple(place):
    kind = pydantic.create_model("Work", args=(tuple[Any, ...], ()), name=(str, ""), mail=(str, ""))
    read = place(kind).stored(kind(args=("ann", 1), name=""))
    assert read.model_dump(exclude_unset=True) == {"args": ("ann", 1), "name": ""}


@pytest.mark.slow
@everywhere
def test_earlier_rules_keep_their_effect(place):
    changed = Team(notes={"colour": Colour.RED}, ranks=defaultdict(int))
    assert described(place(Team, FORMER).stored(changed)) == described(Team(notes={"colour": "red"}))
    assert outcome(place(Team), changed) is None
    assert outcome(place(Sequence[int], FORMER), (1,)) == (None if place is Row else described([1]))


def test_earlier_rules_set_all_fields_of_a_job():
    kind = pydantic.create_model("Patch", name=(str, ""))
    assert Job(kind, FORMER).stored(kind()).model_fields_set == {"name"}


@pytest.mark.slow
@pytest.mark.parametrize(("hint", "default"), [(set[int], frozenset()), (Decimal, 0), (Any, Colour.RED)])
def test_default_of_another_class_does_not_decide(hint, default):
    """A replica whose row is older than the field reads the default, and another one reads the annotated class."""
    first = dataclasses.make_dataclass("Record", [("size", int)])
    later = evolved(added={"more": 2})(
        dataclasses.make_dataclass("Record", [("size", int), ("more", hint, default)])
    )
    old, new = Row(first), Row(later)
    old.stored(first(1))
    new.machine.restore(old.machine).change(lambda self: setattr(self.rows["a"], "size", 2))
    assert new.stored(later(3)) == later(3)


@dataclasses.dataclass(eq=False)
class Counting(Member):
    reads: int = 0

    def __post_init__(self):
        self.reads += 1


def test_row_of_earlier_rules_stays_readable():
    place = Row(set[Counting], FORMER)
    place.stored({Counting(1)})
    place.machine.rules = RULES
    place.machine.change(lambda self: len(self.rows["a"]))
    with pytest.raises(InvalidRequest, match="reads"):
        place.machine.change(lambda self: self.rows["a"].add(Counting(2)))
