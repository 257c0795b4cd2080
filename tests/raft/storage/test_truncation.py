"""Tests of truncations within a segment, across several segments, repeatedly, and during reads.

Truncated entries never return.
"""

import random
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import chain

import pytest

from tests.machinery.sizes import sized
from tests.raft.storage.directory import (
    WatchedDisk,
    Writer,
    disk_of,
    files_of,
    header_of,
    open_node,
    record_spans,
    segments_of,
)
from tests.raft.storage.model import CONFIGURATION, Model, batch
from totora.errors import StorageError
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.configuration import Configuration
from totora.raft.core.effects import HardState, Persist
from totora.raft.storage import recovery
from totora.raft.storage.reading import batches_of
from totora.raft.storage.record import RecordType
from totora.raft.storage.recovery import Extent
from totora.sim.env.disk import MemoryDisk

LARGE = 64 << 10


def written(disk: MemoryDisk, count: int, size: int = 800) -> Writer:
    """Return a log with this number of batches of one entry each."""
    writer = Writer(open_node(disk).log)
    for _ in range(count):
        writer.write(size)
        writer.log.reserve()
    return writer


def check(disk: MemoryDisk, writer: Writer) -> None:
    """Check the content of the running log, of a log that is opened now, and of one that is opened after a clean shutdown."""
    held = writer.model
    found = writer.log.read(1, held.last_index, 1 << 30) if held.batches else []
    assert found == held.batches
    assert list(writer.log.verify()) == []
    copy = disk_of(files_of(disk))
    opened = open_node(copy)
    assert opened.contents() == held
    opened.close()
    assert open_node(copy).contents() == held


# -- positions of truncations


def test_truncation_within_the_newest_segment_is_a_record() -> None:
    """The removed entries are not overwritten. They stay in the file but are ignored."""
    disk = WatchedDisk()
    writer = written(disk, 3)
    before = record_spans(files_of(disk)["000000000001.log"])
    writer.write(10, 20, truncate_after=1, term=2)
    after = record_spans(files_of(disk)["000000000001.log"])
    assert after[: len(before)] == before
    assert [span.type for span in after[len(before) :]] == [
        RecordType.TRUNCATION,
        RecordType.BATCH,
        RecordType.BATCH,
    ]
    check(disk, writer)


@pytest.mark.parametrize("index", range(20))
def test_truncation_to_any_index(index: int) -> None:
    """The log has several segments. The test checks the truncated log, then writes entries, then restarts."""
    disk = WatchedDisk()
    writer = written(disk, 20)
    assert len(segments_of(disk)) == 5
    writer.write(truncate_after=index)
    check(disk, writer)
    writer.write(30, 40, term=2)
    check(disk, writer)
    for _ in range(6):
        writer.write(700, term=2)
    check(disk, writer)
    assert open_node(disk_of(files_of(disk))).contents() == writer.model


def test_repeated_truncations() -> None:
    """The indexes rise and fall within the remaining log, with and without writes in between."""
    for seed in range(sized(small=15, large=60)):
        rng = random.Random(seed)
        disk = WatchedDisk()
        writer = written(disk, 12)
        for term in range(2, 12):
            last = writer.model.last_index
            sizes = [rng.choice([10, 500, 1_500]) for _ in range(rng.randrange(4))]
            writer.write(*sizes, truncate_after=rng.randrange(max(1, last)), term=term)
            if rng.random() < 0.3:
                check(disk, writer)
            if rng.random() < 0.2:
                writer.log.close()
                disk.process_died()
                opened = open_node(disk, seed=term)
                assert opened.contents() == writer.model
                writer = Writer(opened.log, writer.model)
        check(disk, writer)


def test_empty_truncation_is_noop() -> None:
    """The index is the last entry or higher. The log writes no record and does not sync."""
    disk = WatchedDisk()
    writer = written(disk, 3)
    before = files_of(disk)
    disk.operations.clear()
    for index in (3, 4, 99):
        writer.log.write([Persist(1, index, None, (), 0)])
    assert files_of(disk) == before
    assert disk.operations == []


def test_truncation_within_write_group() -> None:
    """The group is not durable yet. Its first part is written first, so that the truncation can refer to it."""
    disk = WatchedDisk()
    writer = written(disk, 2)
    first = Persist(1, None, None, (batch(3), batch(4)), 0)
    second = Persist(2, 3, HardState(2, 1), (batch(4, 2), batch(5, 2)), 0)
    writer.log.write([first, second])
    writer.possible = [writer.model.stages(first)[-1].stages(second)[-1]]
    assert [one.term for one in writer.model.batches] == [1, 1, 1, 2, 2]
    check(disk, writer)


def test_truncation_rotates_full_segment() -> None:
    """The segment is full, and the truncation may go back to its first entry.

    Replaced segments are removed, and the previous one is sealed.
    """
    for index, predecessor in ((3, 2), (2, 2), (1, 1), (0, 0)):
        disk = WatchedDisk()
        writer = written(disk, 0)
        writer.fill()
        writer.write(10, 20)
        writer.log.reserve()
        writer.fill()
        assert segments_of(disk) == ["000000000001.log", "000000000002.log"]
        writer.write(30, truncate_after=index, term=2)
        name = "000000000003.log"
        header = header_of(name, files_of(disk)[name])
        assert (header.predecessor, header.first_index) == (predecessor, index + 1)
        kept = [f"{kept:012d}.log" for kept in range(1, predecessor + 1)]
        assert segments_of(disk) == [*kept, name]
        for before in kept:
            assert record_spans(files_of(disk)[before])[-1].type == RecordType.FOOTER
        check(disk, writer)


def test_everything_may_be_truncated() -> None:
    """The empty log begins at index 1 again, in a segment without a predecessor."""
    disk = WatchedDisk()
    writer = written(disk, 12)
    writer.write(truncate_after=0, hard_state=HardState(5, 2))
    assert len(segments_of(disk)) == 1
    check(disk, writer)
    assert open_node(disk_of(files_of(disk))).recovered.runs == []
    writer.write(10, term=5)
    check(disk, writer)


def test_dropped_segments_are_reused_or_freed() -> None:
    """A log that is truncated repeatedly does not grow."""
    disk = WatchedDisk()
    writer = written(disk, 3)
    most = 0
    for term in range(2, 12):
        for _ in range(20):
            writer.write(800, term=term)
            writer.log.reserve()
        writer.write(truncate_after=3)
        most = max(most, disk.used_bytes)
        assert len(segments_of(disk)) <= 2
        assert len(disk.names) <= 5
    check(disk, writer)


# -- state that depends on the log


def test_truncation_keeps_hard_state() -> None:
    """The hard state was in a segment that is removed."""
    disk = WatchedDisk()
    writer = written(disk, 12)
    writer.write(hard_state=HardState(7, 2))
    writer.write(truncate_after=2)
    check(disk, writer)
    assert open_node(disk_of(files_of(disk))).recovered.hard_state == HardState(7, 2)


@pytest.mark.parametrize("commit_index", [0, 8])
def test_truncation_reverts_sessions_and_configurations(commit_index: int) -> None:
    """The state is restored from the footers of earlier segments. A start finds the same state as the running log.

    commit_index: 8: the entries that replace the truncated ones are committed at once.
    """
    disk = WatchedDisk()
    opened = open_node(disk)
    other = Configuration(CONFIGURATION.members, frozenset((1,)), cluster_id=b"c" * 16)
    model = Model()

    def write(*batches: Batch, truncate_after: int | None = None, commit_index: int = 0) -> None:
        nonlocal model
        persist = Persist(1, truncate_after, None, batches, commit_index)
        model = model.stages(persist)[-1]
        opened.log.write([persist])

    for index in range(1, 13, 2):
        write(
            batch(index, size=900, session=5, sequence=index),
            batch(index + 1, size=900, session=index, sequence=1),
        )
    write(Batch.build(Kind.CONFIGURATION, 2, 13, 1, join_payloads([other.encode()])))
    write(batch(14, 2, size=900, session=5, sequence=13))
    assert open_node(disk_of(files_of(disk))).recovered.summary.configuration == other
    write(batch(8, 3, session=5, sequence=9), truncate_after=7, commit_index=commit_index)
    found = open_node(disk_of(files_of(disk)))
    assert found.contents() == model
    summary = found.recovered.summary
    assert summary.configuration == CONFIGURATION
    session = summary.sessions.get(5)
    assert session is not None
    assert session.next_sequence == 10
    assert summary.sessions.get(11) is None
    assert summary.sessions.get(3) is not None
    assert opened.log._summarize().encode() == summary.encode()


def test_committed_configuration_replaces_earlier_ones() -> None:
    """The configuration before it cannot return, so it is forgotten. A later uncommitted one can still be truncated."""
    disk = WatchedDisk()
    opened = open_node(disk)
    batches = []
    for index in (1, 2):
        voted = Configuration(CONFIGURATION.members, frozenset((index,)))
        batches.append(Batch.build(Kind.CONFIGURATION, 1, index, 1, join_payloads([voted.encode()])))
    opened.log.write([Persist(1, None, None, tuple(batches), 1)])
    known = open_node(disk_of(files_of(disk))).recovered.summary.configurations
    assert [index for index, _ in known] == [1, 2]


def test_truncation_keeps_commit_index() -> None:
    """The stored commit index is never higher than the last entry."""
    disk = WatchedDisk()
    writer = written(disk, 8)
    writer.write(10, commit_index=5)
    writer.write(10, truncate_after=6, term=2, commit_index=6)
    opened = open_node(disk_of(files_of(disk)))
    assert opened.contents() == writer.model
    assert opened.recovered.commit_index == 6


def test_commit_bound_is_clamped_to_last_index() -> None:
    """A leader may know a commit index that is higher than the last entry on its own disk (thesis 10.2.1)."""
    disk = WatchedDisk()
    writer = written(disk, 3)
    writer.write(10, commit_index=9)
    opened = open_node(disk_of(files_of(disk)))
    assert opened.recovered.commit_index == 4


# -- concurrent reads


def large_log(terms: int = 1) -> tuple[WatchedDisk, Writer]:
    """Return a log with batches of 60 KB in segments of 512 KiB. A read of one segment takes several calls."""
    disk = WatchedDisk()
    opened = open_node(disk, segment_bytes=512 << 10)
    writer = Writer(opened.log)
    for _ in range(14):
        writer.write(60_000, term=terms)
    return disk, writer


@pytest.mark.parametrize("keep", [1, 4, 7, 8, 9, 12, 13])
@pytest.mark.parametrize("step", range(6))
def test_segment_is_truncated_during_read(keep: int, step: int) -> None:
    """The truncation happens during any call of the read.

    The read returns complete batches of the old log, possibly fewer, and the log still works.
    """
    disk, writer = large_log()
    assert len(segments_of(disk)) == 2
    before = writer.model.batches
    calls = 0

    def cut(what: str, name: str) -> None:
        nonlocal calls
        if what not in ("open", "pread"):
            return
        calls += 1
        if calls == step + 1:
            disk.fault = None
            writer.write(60_000, truncate_after=keep, term=2)
            while writer.log.wants_reserve:
                writer.log.reserve()
            for _ in range(14):
                writer.write(60_000, term=2)

    disk.fault = cut
    found = writer.log.read(1, 14, 1 << 30)
    assert calls > step, "it was cut in the middle"
    assert found[:keep] == before[: len(found)][:keep]
    assert [one.first_index for one in found] == list(range(1, len(found) + 1))
    assert all(one in (*before, *writer.model.batches) for one in found)
    assert writer.log.read(1, writer.model.last_index, 1 << 30) == writer.model.batches
    check(disk, writer)


def test_truncation_does_not_disturb_committed_read() -> None:
    """The read returns all requested entries, whichever call the truncation interrupts."""
    for step in range(3):
        disk, writer = large_log()
        calls = 0

        def cut(
            what: str, name: str, disk: WatchedDisk = disk, writer: Writer = writer, step: int = step
        ) -> None:
            nonlocal calls
            calls += 1
            if calls == step + 1:
                disk.fault = None
                writer.write(60_000, truncate_after=9, term=2)

        disk.fault = cut
        assert writer.log.read(1, 9, 1 << 30) == writer.model.batches[:9]
        assert disk.fault is None


def test_read_omits_newly_truncated_entries() -> None:
    """The segment is the newest one or was removed. The read returns nothing, and the log still works."""
    for keep in (0, 3, 9, 10):
        disk = WatchedDisk()
        writer = written(disk, 12, size=900)
        writer.write(truncate_after=keep)
        for first in (keep + 1, 12):
            assert writer.log.read(first, 12, 1 << 30) == []
        writer.write(20, term=2)
        check(disk, writer)


def test_truncation_is_not_reported_as_corruption() -> None:
    """A segment is removed after `verify` has started and before it reads this segment."""
    disk, writer = large_log()
    dropped = segments_of(disk)[-1]

    def cut(what: str, name: str) -> None:
        if what == "open" and name == dropped:
            disk.fault = None
            writer.write(10, truncate_after=3, term=2)

    disk.fault = cut
    assert list(writer.log.verify()) == []
    assert disk.fault is None
    assert dropped not in segments_of(disk)


def test_corruption_is_not_mistaken_for_truncation() -> None:
    """If a file disappears without a truncation, the store closes."""
    disk, writer = large_log()
    disk.remove(segments_of(disk)[0])
    with pytest.raises(StorageError, match="No such file or directory: check the disk"):
        writer.log.read(1, 3, 1 << 30)
    assert not writer.log.wants_reserve


class HookedIndex(list[tuple[int, int]]):
    """A segment index that calls a function when a reader asks for its length.

    The function runs after the reader has used the index and before it reads the end of the log.
    """

    def __init__(self, entries: list[tuple[int, int]], meanwhile: Callable[[], None]) -> None:
        super().__init__(entries)
        self._meanwhile = meanwhile

    def __len__(self) -> int:
        self._meanwhile()
        return super().__len__()


def test_reader_never_returns_an_index_twice() -> None:
    """The reader uses the index from before a truncation and the end from after it, so it passes both versions of the entries."""
    disk = WatchedDisk()
    opened = open_node(disk, segment_bytes=LARGE)
    writer = Writer(opened.log)
    writer.write(*[100] * 8)
    before = writer.model.batches
    written: list[bool] = []

    def meanwhile() -> None:
        if not written:
            written.append(True)
            writer.write(*[100] * 7, truncate_after=5, term=2)

    assert opened.log._active.sparse is not None
    opened.log._active.sparse = HookedIndex(opened.log._active.sparse, meanwhile)
    assert opened.log.read(1, 12, 1 << 20) == before
    assert written
    assert opened.log.read(1, 12, 1 << 20) == writer.model.batches


def test_concurrent_readers_see_old_or_new_log() -> None:
    """The threads read while entries are truncated and replaced. They never get a gap or the same index twice."""
    disk = WatchedDisk()
    opened = open_node(disk, segment_bytes=LARGE)
    writer = Writer(opened.log)
    for _ in range(30):
        writer.write(100)
    ended = threading.Event()
    wrong: list[list[int]] = []
    interval = sys.getswitchinterval()

    def read() -> None:
        while not ended.is_set():
            found = [one.first_index for one in opened.log.read(1, 25, 1 << 20)]
            if found != list(range(1, len(found) + 1)) or len(found) < 20:
                wrong.append(found)

    readers = [threading.Thread(target=read) for _ in range(2)]
    sys.setswitchinterval(1e-5)
    try:
        for reader in readers:
            reader.start()
        for term in range(2, sized(small=150, large=600)):
            writer.write(*[100] * 10, truncate_after=20, term=term)
    finally:
        ended.set()
        for reader in readers:
            reader.join()
        sys.setswitchinterval(interval)
    assert wrong == []
    check(disk, writer)


@dataclass
class Overtaken:
    """A reader that starts after a chosen step of a writer and continues when the writer has finished.

    left: the number of steps before the reader starts.
    begun: the batches of the reader.
    """

    disk: MemoryDisk
    extent: Extent
    left: int
    begun: Iterator[Batch] | None = None

    def setter(self) -> Callable[[Extent, str, object], None]:
        """Return a replacement for `__setattr__`. Each assignment counts as a step."""

        def stepped(extent: Extent, name: str, value: object) -> None:
            object.__setattr__(extent, name, value)
            self.left -= 1
            if self.left == -1:
                assert self.extent.sparse, "the log began before"
                found = batches_of(self.disk, self.extent, self.extent.sparse, 1, 25)
                self.begun = chain([next(found)], found)

        return stepped


def test_reader_overtaken_by_a_truncation(monkeypatch: pytest.MonkeyPatch) -> None:
    """The reader starts after any step of a truncation and a write, and continues after both.

    It returns valid batches and reports no damage.
    """
    for step in range(100):
        disk = WatchedDisk()
        opened = open_node(disk, segment_bytes=LARGE)
        writer = Writer(opened.log)
        for _ in range(30):
            writer.write(100)
        reader = Overtaken(disk, opened.log._segments.extents[0], step)
        with monkeypatch.context() as patch:
            patch.setattr(Extent, "__setattr__", reader.setter())
            writer.write(*[100] * 10, truncate_after=20, term=2)
        if reader.begun is None:
            assert step > 10
            return
        found = [one.first_index for one in reader.begun]
        assert found[:20] == list(range(1, 21)), step
        check(disk, writer)
    pytest.fail("a write takes ever more steps")


def test_recovery_settles_only_committed_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    """Opening processes a long segment in steps.

    A step settles only entries that were committed when a record was written, because others may be truncated later.
    """
    monkeypatch.setattr(recovery, "SETTLE_BATCHES", 1)
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.write(10, 10, 10, session=1 << 40, sequence=1)
    writer.write(10, 10, session=1 << 40, sequence=4, commit_index=2)
    writer.write(10, 10, 10, term=2, truncate_after=2, session=2 << 40, sequence=1)
    writer.write(10, term=2, commit_index=5)
    opened.close()
    assert open_node(disk).contents() == writer.model
