"""Snapshots, checksums and migrations of tables, and the conversion of a plain class."""

import enum
import random
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from itertools import pairwise
from typing import Annotated, Any

import msgspec
import pytest

from tests.classes.transactions.machines import Running, holder, with_table
from totora import ConfigurationError, Replicated, Since, Table, Transactional, command, migration
from totora.classes.caller.execution import marked
from totora.classes.snapshots import tables
from totora.classes.store.containers import rows
from totora.machines import Buckets
from totora.objects import Queue
from totora.rules import Rule
from totora.state.machine.steps import STEP_ITEMS, Unfinished, advance
from totora.version_numbers import program_of

DECODED = []


@dataclass
class Item:
    size: float = 0
    tags: set[str] = field(default_factory=set)


@dataclass
class Counted:
    size: int

    def __post_init__(self):
        DECODED.append(self.size)


@dataclass
class Tree:
    children: "list[Tree]"


def test_snapshot_keeps_the_state_of_its_start_in_one_step():
    machine = with_table(int, Item, {key: Item(key) for key in range(3_000)})
    before = machine.checksums()
    capture = machine.objects.capture()
    assert not capture.step()
    machine.change(lambda self: [setattr(each, "size", -1) for each in self.rows.values()])
    machine.change(lambda self: self.rows.clear())
    parts = list(capture.parts())
    restored = with_table(int, Item)
    with marked():
        restored.objects.restore(iter(parts))
    assert restored.checksums() == before


@pytest.mark.slow
def test_checkpoint_and_restore_decode_only_changed_rows():
    machine = with_table(int, Counted, {key: Counted(key) for key in range(3_000)})
    machine.checksums()
    machine.change(lambda self: (self.rows.pop(7), self.rows.update({-1: Counted(-1), 2_000: Counted(-2)})))
    DECODED.clear()
    updated = machine.checksums()
    with_table(int, Counted).restore(machine)
    assert sorted(DECODED) == [-2, -1, 7, 2_000]
    assert updated == machine.all_checksums()


@pytest.mark.parametrize("seed", range(4))
def test_checksums_are_right_after_abandoned_and_overlapping_snapshots(seed, monkeypatch):
    monkeypatch.setattr(rows, "CHUNK_MAX", 6)
    monkeypatch.setattr(tables, "PART_BYTES", 60)
    rng, machine, begun = random.Random(seed), with_table(int, Item), []

    def change(self):
        start = rng.randrange(60)
        for key in range(start, start + rng.randrange(15)):
            self.rows.pop(key, None) if start % 3 == 0 else self.rows.update(
                {key: Item(rng.randrange(3), {str(key)})}
            )

    for _ in range(40):
        machine.change(change)
        capture = machine.objects.capture()
        begun.append((capture, capture.parts()))
        capture, parts = rng.choice(begun)
        for _, part in zip(range(rng.randrange(30)), parts, strict=False):
            capture.verify(part)
        if rng.random() < 0.4:
            assert machine.checksums() == machine.all_checksums()


def test_row_that_a_narrower_type_excludes_is_refused_at_the_restore():
    machine = with_table(str, int, {"a": 1, "b": -1})
    with pytest.raises(ConfigurationError, match=r"Holder\.rows\['b'\] cannot be read"):
        with_table(str, Annotated[int, msgspec.Meta(ge=0)]).restore(machine)


@pytest.mark.slow
def test_row_without_an_added_field_keeps_its_default_after_that_changes():
    def record(*more):
        return msgspec.defstruct("Row", [("size", int), *more])

    first = with_table(str, kind := record(), {"a": kind(1)})
    second = with_table(str, record(("colour", str, "red"))).restore(first)
    for last in record(("colour", str, "blue")), record(("colour", str)):
        assert with_table(str, last).restore(second).replica.rows["a"].colour == "red"


# -- migrations


def migrating(convert, count=1_000):
    jobs = Queue(int)
    members = {"convert": migration(2, table="rows")(convert)}
    replica = holder(members=members, rows=Table[int, Item], index=Table[tuple[int, int], None], total=int)
    vars(replica)["jobs"] = jobs
    machine = Running(replica, jobs)
    machine.change(lambda self: self.rows.update({key: Item(key) for key in range(count)}))
    return machine


def convert(self, key, item):
    item.size += 1
    self.index[key % 7, key] = None
    self.total += 1
    self.jobs.put.direct(key)


@pytest.mark.slow
def test_migration_of_a_table_runs_in_steps():
    def counted(self, key, item):
        convert(self, key, item)
        calls.append(key)

    calls = []
    machine, done = migrating(counted), [0]
    replica, steps = machine.replica, machine.objects.migrate_in_steps(1, 2)
    while len(done) < 100:
        try:
            with machine.entry():
                advance(steps)
            break
        except Unfinished:
            continue
        finally:
            done.append(len(calls) + len(replica.jobs.machine.ready))
            assert replica.total == (1_000 if replica.jobs.machine.ready else 0)
    assert max(after - before for before, after in pairwise(done)) == STEP_ITEMS
    assert [each.size for each in replica.rows.values()] == list(range(1, 1_001))
    assert len(replica.index) == replica.total == len(replica.jobs.machine.ready) == 1_000


@pytest.mark.slow
@pytest.mark.parametrize("last", [0, 600, 999])
def test_failed_migration_changes_nothing(last):
    def fail(self, key, item):
        convert(self, key, item)
        if key % 2:
            del self.rows[key]
        if key == last:
            raise ValueError("unexpected")

    machine = migrating(fail)
    machine.objects.use_version(2)
    before = machine.parts()
    with pytest.raises(ConfigurationError, match=r"unexpected in the row Holder\.rows\[\d+\]"):
        machine.migrate(1, 2)
    assert machine.parts() == before


def test_row_that_a_migration_returns_is_not_dropped_silently():
    machine = migrating(lambda self, key, item: Item(item.size + 1), count=1)
    with pytest.raises(ConfigurationError, match=r"returned a value.*assign"):
        machine.migrate(1, 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "initial", "other"),
    [(float, 0, 1), (list[float], [1], []), (set[int], set((8, 0, 16, 1, 2)), {1}), (Item, Item(), Item(1))],  # noqa: C405
)
def test_object_of_a_later_version_is_unused_while_it_has_its_initial_values(hint, initial, other):
    later = type(holder(members={"value": initial}, value=hint))("later")
    machine = Running(holder(), Since(2, later))
    machine.objects.use_version(1)
    assert program_of(machine.objects.needed_version()) < 2
    machine.change(lambda _: setattr(later, "value", other))
    assert program_of(machine.objects.needed_version()) == 2


@pytest.mark.slow
def test_migration_may_give_rows_other_keys():
    def move(self, key, item):
        self.rows[key + 5_000] = self.rows.pop(key)

    machine = migrating(move)
    machine.migrate(1, 2)
    assert list(machine.replica.rows) == list(range(5_000, 6_000))


@pytest.mark.parametrize(("base", "table"), [(Replicated, "total"), (None, "total"), (None, "missing")])
def test_migration_names_a_table(base, table):
    options = {"base": base} if base else {}
    with pytest.raises(ConfigurationError, match="migration"):
        holder(
            members={"convert": migration(2, table=table)(lambda self, key, row: None)}, total=int, **options
        )


# -- conversion


def start_counter(self):
    Replicated.__init__(self)
    self.rows = Counter()


def plain(hint, value, members=None):
    machine = Running(holder(Replicated, members, rows=hint, other=list[Item]))
    machine.change(lambda self: self.rows.update(value))
    return machine


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "members"),
    [
        (dict[str, Item], None),
        (Buckets[Item], None),
        (dict[str, Item], {"__init__": start_counter}),
    ],
    ids=["dict", "Buckets", "Counter"],
)
def test_plain_class_is_converted_and_back_with_equal_checksums(hint, members):
    colour = enum.StrEnum("Colour", "RED").RED
    items = {
        str(key): Item(key, {"a", "b", str(colour)}) for key in random.Random(1).sample(range(9_000), 5_000)
    }
    before = plain(hint, {}, members)
    before.change(lambda self: [self.rows.__setitem__(*item) for item in items.items()])
    after = Running(holder(rows=Table[str, Item], other=list[Item])).restore(before)
    assert list(after.replica.rows.items()) == sorted(items.items())
    back = plain(hint, {}).restore(after)
    assert dict(back.replica.rows) == items
    assert before.checksums() == after.checksums() == back.checksums()


def cycle():
    tree = Tree([])
    tree.children.append(tree)
    return tree


def deep():
    tree = Tree([])
    for _ in range(101):
        tree = Tree([tree])
    return tree


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "values", "message"),
    [
        (Item, lambda: dict.fromkeys("ab", Item()), "also in another place"),
        (Tree, lambda: {"a": cycle()}, "refer to each other"),
        (Tree, lambda: {"a": deep()}, "200 levels"),
        (Any, lambda: {"a": (1, 2)}, "type tuple"),
        (dict[str, int], lambda: {"a": defaultdict(int)}, "type defaultdict"),
        (datetime, lambda: {"a": datetime(2000, 1, 1, tzinfo=timezone(timedelta(hours=1)))}, "type datetime"),
    ],
)
def test_state_that_rows_cannot_keep_is_refused_with_the_reason(hint, values, message):
    before = plain(dict[str, hint], values())
    with pytest.raises(ConfigurationError, match=rf"Holder\.rows has .*{message}.*@migration"):
        Running(holder(rows=Table[str, hint], other=list[Item])).restore(before)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rules", "version", "total"),
    [(Rule.TRANSACTIONS, 2, 0), (Rule.TRANSACTIONS, 1, 1), (Rule.TRANSACTIONS - 1, 2, 1)],
)
def test_failed_command_keeps_its_changes_while_members_have_the_plain_class(rules, version, total):
    def fail(self):
        self.total += 1
        self.rows["a"] = 1
        raise ValueError("too late")

    machine = Running(holder(keywords={"converted": 2}, rows=Table[str, int], total=int), rules=rules)
    assert machine.objects.signature.version == 2
    machine.objects.use_version(version)
    with pytest.raises(ValueError, match="too late"):
        machine.change(fail)
    assert machine.replica.total == len(machine.replica.rows) == total


@pytest.mark.slow
@pytest.mark.parametrize(("keywords", "count"), [({}, 1), ({"converted": 2}, 0)])
def test_conversion_without_a_version_is_reported(keywords, count):
    after = Running(holder(keywords=keywords, rows=Table[str, int], other=list[Item]))
    found = after.restore(plain(dict[str, int], {})).objects.saving.unmarked_conversions
    assert ["Transactional, converted=2" in each for each in found] == [True] * count
    assert not after.restore(after).objects.saving.unmarked_conversions


@pytest.mark.slow
@pytest.mark.parametrize("returns", [int, None, list[int], Any])
@pytest.mark.parametrize("result", [None, "text", [1]])
def test_result_is_checked_as_in_the_plain_class_while_members_have_that(returns, result):
    def add(self) -> returns:
        self.total += 1
        return result

    def outcome(base, keywords):
        machine = Running(holder(base, {"add": command(add)}, keywords, total=int))
        machine.objects.use_version(1)
        try:
            return machine.call(machine.replica.add), machine.replica.total
        except ConfigurationError as error:
            return str(error), machine.replica.total

    assert outcome(Transactional, {"converted": 2}) == outcome(Replicated, {})
