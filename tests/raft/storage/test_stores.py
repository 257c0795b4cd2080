"""Tests of the interface of all log stores: the write-ahead log in memory and on a real disk, and the store of
a volatile node.
"""

import random
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.raft.storage.model import CONFIGURATION, STORE_ID, batch
from totora.ports import Disk
from totora.raft.core.batch import Batch
from totora.raft.core.effects import Base, HardState, Persist
from totora.raft.core.log import Recovered
from totora.raft.core.summary import LogSummary
from totora.raft.storage.memory import MemoryStore
from totora.raft.storage.store import LogStore
from totora.raft.storage.wal import WriteAheadLog
from totora.raft.system.disk import RealDisk
from totora.sim.env.disk import MemoryDisk

type Make = Callable[[], LogStore]
"""A function that opens a store with the data of the previous one, if that data is durable."""

LIMIT = 1 << 30


def wal_on(disk: Disk) -> LogStore:
    return WriteAheadLog(
        disk,
        random.Random(1),
        store_id=STORE_ID,
        configuration=CONFIGURATION,
        segment_bytes=16 << 10,
        may_create=True,
    )


@pytest.fixture(params=["memory", "wal on memory", "wal on a real disk"])
def make(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Make]:
    """Return a function that opens stores. They are closed at the end of the test."""
    made: list[LogStore] = []
    disk = MemoryDisk()
    makers: dict[str, Make] = {
        "memory": lambda: MemoryStore(CONFIGURATION),
        "wal on memory": lambda: wal_on(disk),
        "wal on a real disk": lambda: wal_on(RealDisk(str(tmp_path))),
    }

    def make() -> LogStore:
        made.append(makers[request.param]())
        return made[-1]

    yield make
    for store in made:
        store.close()


@pytest.fixture
def store(make: Make) -> LogStore:
    """Return an open, empty store."""
    store = make()
    store.recover()
    return store


def write(
    store: LogStore,
    *batches: Batch,
    truncate_after: int | None = None,
    hard_state: HardState | None = None,
) -> None:
    store.write([Persist(1, truncate_after, hard_state, batches, 0)])


def entries(count: int, size: int = 700, first: int = 1, term: int = 1) -> list[Batch]:
    return [batch(first + n, term, size=size + n) for n in range(count)]


def test_new_store_is_empty(make: Make) -> None:
    """It has no term, no vote and no entry. Its configuration is the initial one."""
    recovered = make().recover()
    expected = Recovered(
        hard_state=HardState(),
        commit_index=0,
        base_index=0,
        base_term=0,
        runs=[],
        last_index=0,
        summary=recovered.summary,
        tail=[],
        largest_batch_bytes=0,
    )
    assert recovered == expected
    assert recovered.summary.encode() == LogSummary(CONFIGURATION).encode()


def test_write_and_read(store: LogStore) -> None:
    """The test reads any range of entries from several groups, in order."""
    log = entries(60)
    for at in range(0, 60, 3):
        write(store, *log[at : at + 3])
    for first, last in ((1, 60), (1, 1), (60, 60), (17, 44), (30, 31)):
        assert store.read(first, last, LIMIT) == log[first - 1 : last]


def test_batches_are_read_whole(store: LogStore) -> None:
    """The read returns all batches from the one with the first index to the one with the last index."""
    log = [batch(1, count=5), batch(6, count=5), batch(11, count=5)]
    write(store, *log)
    assert store.read(3, 3, LIMIT) == log[:1]
    assert store.read(5, 6, LIMIT) == log[:2]
    assert store.read(10, 15, LIMIT) == log[1:]
    assert store.read(15, 15, LIMIT) == log[2:]


def test_read_respects_limit_but_returns_one_batch(store: LogStore) -> None:
    """This applies to every limit."""
    log = entries(20)
    write(store, *log)
    size = sum(len(one.data) for one in log[4:8])
    assert store.read(5, 20, size) == log[4:8]
    assert store.read(5, 20, size - 1) == log[4:7]
    assert store.read(5, 20, 1) == log[4:5]
    assert store.read(5, 20, 0) == log[4:5]


@pytest.mark.parametrize("index", [0, 1, 15, 29])
def test_truncated_entries_are_removed(store: LogStore, index: int) -> None:
    """The entries that replaced them are there."""
    log = entries(30)
    write(store, *log)
    replacement = entries(12, first=index + 1, term=2)
    write(store, *replacement, truncate_after=index)
    assert store.read(1, index + 12, LIMIT) == [*log[:index], *replacement]


def test_truncation_without_append(store: LogStore) -> None:
    """The next entries may be in a separate write."""
    log = entries(10)
    write(store, *log)
    write(store, truncate_after=4)
    assert store.read(1, 4, LIMIT) == log[:4]
    write(store, batch(5, 2))
    assert store.read(4, 5, LIMIT) == [log[3], batch(5, 2)]


def test_empty_truncation_is_noop(store: LogStore) -> None:
    """The index is the last index or higher."""
    log = entries(5)
    write(store, *log)
    write(store, truncate_after=5)
    write(store, batch(6), truncate_after=9)
    assert store.read(1, 6, LIMIT) == [*log, batch(6)]


def test_group_is_applied_in_order(store: LogStore) -> None:
    """A truncation may remove entries of the same group."""
    store.write([])
    store.write(
        [
            Persist(1, None, HardState(1, 1), tuple(entries(4)), 0),
            Persist(2, 2, HardState(2, None), tuple(entries(3, first=3, term=2)), 0),
            Persist(3, 4, None, (batch(5, 3),), 2),
        ]
    )
    assert [(one.first_index, one.term) for one in store.read(1, 5, LIMIT)] == [
        (1, 1),
        (2, 1),
        (3, 2),
        (4, 2),
        (5, 3),
    ]


def test_hard_state_write_leaves_log_unchanged(store: LogStore) -> None:
    """A vote is not an entry."""
    log = entries(3)
    write(store, *log)
    write(store, hard_state=HardState(9, 2))
    assert store.read(1, 3, LIMIT) == log


def test_preallocation_terminates(store: LogStore) -> None:
    """This applies after any number of writes, and does not change the result of reads."""
    log = entries(60)
    for one in log:
        write(store, one)
        while store.reserve_due:
            store.reserve()
    store.reserve()
    assert not store.reserve_due
    assert store.read(1, 60, LIMIT) == log


def test_batch_of_any_size_is_kept(store: LogStore) -> None:
    """This includes the largest possible batch."""
    log = [batch(1, size=0), batch(2, size=(8 << 20) - 200), batch(3, size=20_000), batch(4)]
    for one in log:
        write(store, one)
    assert store.read(1, 4, LIMIT) == log


@pytest.mark.parametrize("index", [1, 7, 30, 60])
def test_compaction(store: LogStore, index: int) -> None:
    """Later entries stay and can be read, appended to and truncated. Earlier entries are either unchanged or absent."""
    log = entries(60)
    for at in range(0, 60, 3):
        write(store, *log[at : at + 3])
    store.compact(index)
    for first in (1, index, index + 1):
        found = store.read(first, 60, LIMIT)
        assert found == log[first - 1 :] or (first <= index and found == [])
    replacement = entries(20, first=index + 1, term=2)
    write(store, *replacement, truncate_after=index)
    store.compact(index + 5)
    assert store.read(index + 6, index + 20, LIMIT) == replacement[5:]


def test_reset_to_new_base(store: LogStore) -> None:
    """Only the hard state and the entries of the same write remain. The store does not change the caller's summary."""
    write(store, *entries(30), hard_state=HardState(3, 1))
    base = Base(100, 7, LogSummary(CONFIGURATION))
    following = [batch(101, 8, count=3), batch(104, 8)]
    store.write(
        [Persist(1, None, None, (batch(31),), 0), Persist(2, None, None, tuple(following), 100, base)]
    )
    assert base.summary.last_user_index == 0
    for first in (1, 31, 100):
        assert store.read(first, 104, LIMIT) == []
    assert store.read(102, 104, LIMIT) == following
    write(store, batch(101, 9), truncate_after=100)
    assert store.read(101, 101, LIMIT) == [batch(101, 9)]


@pytest.mark.parametrize("make", ["wal on memory", "wal on a real disk"], indirect=True)
def test_data_survives_reopen(make: Make) -> None:
    """Entries, truncations and the hard state survive several restarts."""
    held: list[Batch] = []
    for term in range(1, 5):
        store = make()
        recovered = store.recover()
        assert recovered.last_index == len(held)
        assert recovered.hard_state == HardState(term - 1, (term - 1) or None)
        assert recovered.tail == held
        assert (store.read(1, len(held), LIMIT) if held else []) == held
        kept = held[:-5]
        replacement = entries(25, first=len(kept) + 1, term=term)
        write(store, *replacement, truncate_after=len(kept), hard_state=HardState(term, term))
        held = [*kept, *replacement]
        store.close()


def test_volatile_store_frees_data_on_close() -> None:
    """All of its data is in memory."""
    store = MemoryStore(CONFIGURATION)
    store.recover()
    write(store, *entries(3))
    store.close()
    assert store.read(1, 3, LIMIT) == []
