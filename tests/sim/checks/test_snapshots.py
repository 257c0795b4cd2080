"""The simulator reports a snapshot that later commands change, and a `restore` that keeps a part of the former state."""

import gzip
import sqlite3
import threading
import time
import weakref
from collections import OrderedDict, deque
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.json import decode, encode

from tests.machinery.snapshot_machines import (
    MERGING,
    NUMBERS,
    SHARING,
    SNAPSHOTS,
    STATES,
    is_mistaken,
    machine_of,
)
from totora.machines import Buckets
from totora.sim import Cluster, Divergence

pytestmark = pytest.mark.slow

CHANGED = r"later commands change a snapshot.* at .*\.items.*use `yield`"
KEPT = r"restore\(\) keeps a part of the former state at \.items.*replace"


def play(machine, commands=NUMBERS, size=1):
    with Cluster(size, machine=machine) as cluster:
        cluster.start()
        for command in commands:
            cluster.apply(command)
        cluster.advance(0.3)


@pytest.mark.parametrize("snapshot", SNAPSHOTS)
@pytest.mark.parametrize("state", STATES)
def test_snapshot_is_reported_exactly_if_commands_change_it(state, snapshot):
    if is_mistaken(state, snapshot):
        with pytest.raises(Divergence, match=CHANGED):
            play(machine_of(state, snapshot))
    else:
        play(machine_of(state, snapshot))


@pytest.mark.parametrize("name", SHARING)
def test_snapshot_that_is_the_state_itself_is_reported(name):
    with pytest.raises(Divergence, match=CHANGED):
        play(SHARING[name])


@pytest.mark.parametrize("restore", MERGING)
@pytest.mark.parametrize("state", STATES)
def test_restore_that_merges_is_reported(state, restore):
    with pytest.raises(Divergence, match=KEPT):
        play(machine_of(state, "list", MERGING[restore]))


class Names:
    """A command adds a name, or removes it if it exists. An empty one does nothing."""

    def __init__(self):
        self.items = {}

    def apply(self, name: str) -> int:
        if name and not self.items.pop(name, None):
            self.items[name] = 1
        return len(self.items)

    def query(self, _: None) -> int:
        return len(self.items)

    def snapshot(self):
        return list(map(encode, self.items))

    def restore(self, parts):
        self.items = dict.fromkeys(map(decode, parts), 1)


class LazyNames(Names):
    def snapshot(self):
        return map(encode, self.items)


class MergedNames(Names):
    def restore(self, parts):
        self.items |= dict.fromkeys(map(decode, parts), 1)


@pytest.mark.parametrize(
    ("machine", "report"), [(LazyNames, CHANGED), (MergedNames, KEPT)], ids=["lazy", "merged"]
)
@pytest.mark.parametrize(
    "commands", [["a"], ["", "a", "a", ""], [""] * 99 + ["a", ""]], ids=["only", "undone", "late"]
)
def test_one_change_is_enough(machine, report, commands):
    with pytest.raises(Divergence, match=report):
        play(machine, commands)


@pytest.mark.parametrize("commands", ["", "b"], ids=["states", "results"])
def test_replicas_that_differ_after_a_restore_get_its_remedy(commands):
    def scenario():
        with Cluster(3, machine=MergedNames) as cluster:
            cluster.start().apply("a")
            cluster.apply("a")
            cluster.advance(0.3).machine(2).restore([encode("a")])
            for command in commands:
                cluster.apply(command)
            cluster.advance(0.3)

    with pytest.raises(Divergence, match=KEPT):
        scenario()


def test_restore_that_needs_an_empty_state_is_reported():
    class Machine(Names):
        def restore(self, parts):
            assert not self.items
            super().restore(parts)

    with pytest.raises(Divergence, match=r"restore\(\) raises AssertionError.* has a state"):
        play(Machine, "ab")


def test_derived_field_that_is_kept_is_reported():
    class Machine(Names):
        def __init__(self):
            self.items, self.index = {}, set()

        def apply(self, name: str) -> int:
            self.index ^= {name}
            return super().apply(name)

        def restore(self, parts):
            super().restore(parts)
            self.index.update(self.items)

    with pytest.raises(Divergence, match=r"former state at \.index"):
        play(Machine, "ab")


class Stamped(Names):
    """Equal states have different bytes, which depend on a clock and on the order of a set."""

    def snapshot(self):
        return (gzip.compress(encode([name, time.time_ns()])) for name in set(self.items))

    def restore(self, parts):
        self.items = {decode(gzip.decompress(part))[0]: 1 for part in parts}


class NeverEmpty(Names):
    def restore(self, parts):
        super().restore([next(parts), *parts])


class SometimesBusy(Names):
    def snapshot(self):
        if len(self.items) == 1:
            raise RuntimeError("not now")
        return super().snapshot()


class ClearedInPlace(MergedNames):
    def restore(self, parts):
        self.items.clear()
        super().restore(parts)


class CopiedOnWrite(Names):
    """It supports one snapshot at a time, which is all that a node needs."""

    is_shared = False

    def apply(self, name: str) -> int:
        if self.is_shared:
            self.items = dict(self.items)
        return super().apply(name)

    def snapshot(self):
        self.is_shared = True
        return self.read(self.items)

    def read(self, items):
        yield from map(encode, items)
        self.is_shared = False


class Frozen(Names):
    def __init__(self):
        self.items = Buckets()

    def snapshot(self):
        return map(encode, self.items.frozen())

    def restore(self, parts):
        self.items = Buckets(item for part in parts for item in decode(part).items())


@pytest.mark.parametrize(
    "machine", [Stamped, NeverEmpty, SometimesBusy, ClearedInPlace, CopiedOnWrite, Frozen]
)
def test_unusual_correct_machine_gets_no_report(machine):
    play(machine, "abcad", size=3)


@pytest.mark.parametrize("machine", [CopiedOnWrite, Frozen])
def test_snapshots_of_the_node_cause_no_report(machine):
    with Cluster(1, machine=machine) as cluster:
        cluster.start()
        for name in "abcad":
            cluster.apply(name)
            cluster.call(lambda node: node.snapshot())
        cluster.restart().apply("e")


class Rows(Names):
    """The internal tables of its full-text index depend on the former state."""

    def __init__(self):
        self.items = sqlite3.connect(":memory:", isolation_level=None)
        weakref.finalize(self, self.items.close)
        self.items.execute("CREATE VIRTUAL TABLE t USING fts5(name)")

    def apply(self, name: str) -> None:
        self.items.execute("REPLACE INTO t VALUES (?)", (name,))

    def query(self, _: None) -> None:
        pass

    def snapshot(self):
        return list(map(encode, self.items.execute("SELECT name FROM t")))

    def restore(self, parts):
        self.items.execute("DELETE FROM t")
        self.items.executemany("REPLACE INTO t VALUES (?)", map(decode, parts))


class Cached(Names):
    count = None

    def apply(self, name: str) -> int:
        self.count = None
        return super().apply(name)

    def query(self, _: None) -> int:
        if self.count is None:
            self.count = len(self.items)
        return self.count


class ClearedCache(Cached):
    def restore(self, parts):
        self.count = None
        super().restore(parts)


class Scratch(Names):
    """Each command begins its list anew, so what `restore` leaves there cannot change an answer."""

    def __init__(self):
        self.items, self.scratch = {}, deque()

    def apply(self, name: str) -> None:
        self.scratch = deque(name if name == "b" else "")


class WithoutLock(Names):
    def __init__(self):
        self.items, self.lock = {}, threading.Lock()

    def __getstate__(self):
        return {"items": self.items}


class RestoredInPlace(Names):
    """The order of its dictionary, and so its snapshot, depends on the former state."""

    def __init__(self):
        self.items, self.lock = {}, threading.Lock()

    def snapshot(self):
        yield encode(dict(reversed(self.items.items())))

    def restore(self, parts):
        items = decode(next(parts))
        self.items = {name: 0 for name in self.items if name in items} | items


class Reordered(LazyNames):
    def __init__(self):
        self.items = OrderedDict.fromkeys("abcd", 1)

    def apply(self, name: str) -> None:
        self.items.move_to_end(name)


class Locked(Stamped):
    def __init__(self):
        self.items, self.lock = {}, threading.Lock()


class Observed(Names):
    """All its instances write to one list of the test."""

    def __init__(self, seen):
        self.items, self.spy = {}, SimpleNamespace(seen=seen)

    def apply(self, name: str) -> None:
        self.spy.seen.append(name)


class YieldedBuffer(Names):
    def __init__(self):
        self.items = bytearray()

    def apply(self, name: str) -> None:
        self.items += name.encode()

    def snapshot(self):
        yield self.items

    def restore(self, parts):
        self.items = bytearray(next(parts))


HIDDEN_STATES = {
    "rows": (Rows, None),
    "lock": (Locked, None),
    "cleared cache": (ClearedCache, None),
    "scratch list": (Scratch, None),
    "own __getstate__": (WithoutLock, None),
    "restored in place": (RestoredInPlace, None),
    "order": (Reordered, "later commands change a snapshot.*mutated during iteration"),
    "shared with the test": (partial(Observed, []), None),
    "yielded buffer": (YieldedBuffer, None),
}


@pytest.mark.parametrize("name", HIDDEN_STATES)
def test_state_that_a_restored_machine_does_not_show(name):
    machine, report = HIDDEN_STATES[name]
    expected = nullcontext() if report is None else pytest.raises(Divergence, match=report)
    with expected, Cluster(1, machine=machine) as cluster:
        cluster.start()
        for command in "abcd":
            cluster.query(None)
            cluster.apply(command)


def test_field_that_restore_never_sets_is_reported_at_the_end():
    report = r"\.count.*correct snapshot\(\) or restore"
    with pytest.raises(Divergence, match=report), Cluster(1, machine=Cached) as cluster:  # noqa: PT012
        cluster.start().apply("a")
        cluster.query(None)


def test_report_is_short_for_a_long_list():
    with pytest.raises(Divergence, match=KEPT) as raised:
        play(machine_of("list", "list", MERGING["never cleared"]), range(40))
    assert len(str(raised.value)) < 500
