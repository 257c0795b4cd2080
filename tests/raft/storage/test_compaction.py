"""Tests of logs that are compacted or restart after a snapshot: their content, and which directories a start accepts."""

import random
import sys
import threading
from collections.abc import Callable
from dataclasses import replace
from itertools import pairwise
from typing import Final

import pytest

from tests.machinery.marks import marked
from tests.machinery.sizes import sized
from tests.raft.storage.compacted import (
    Compacted,
    Past,
    base_of,
    bytes_of,
    compacted_past,
    fold,
    receive,
    take,
)
from tests.raft.storage.directory import (
    SEGMENT_BYTES,
    WatchedDisk,
    disk_of,
    files_of,
    header_of,
    record_spans,
    segments_of,
    unchanged,
)
from tests.raft.storage.model import Model, batch, contents
from totora.errors import ConfigurationError, StorageError
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.effects import HardState, Persist
from totora.raft.core.summary import Snapshot
from totora.raft.storage.record import RecordType
from totora.raft.storage.segment import name_of
from totora.raft.storage.snapshots import snapshot_name
from totora.sim.env.disk import MemoryDisk

REMEDY: Final = "restore the file from a copy of this directory"


def rng(seed: int = 1) -> random.Random:
    return random.Random(seed)


def started(disk: MemoryDisk) -> Compacted:
    """Start a node on a copy of the current disk."""
    return Compacted(disk_of(files_of(disk)), rng(9))


def past() -> Past:
    return compacted_past(WatchedDisk(), rng())


def refused(disk: WatchedDisk) -> str:
    """Check that a start fails and changes nothing. Return the error message."""
    with unchanged(disk), pytest.raises(StorageError) as raised:
        Compacted(disk, rng())
    return str(raised.value)


def first_of(disk: MemoryDisk, name: str) -> int:
    return header_of(name, files_of(disk)[name]).first_index


# -- compaction


@pytest.mark.parametrize("index", range(1, 16))
def test_leading_segments_are_dropped(index: int) -> None:
    """Compaction up to any index removes the segments that end at or before it. Later segments and the newest one stay."""
    sample = Past(WatchedDisk(), Compacted(disk := WatchedDisk(), rng()))
    for _ in range(5):
        sample.write(900, 800, 900)
    sample.write(hard_state=HardState(5, 2), commit_index=15)
    before = {
        name: header_of(name, data).first_index
        for name, data in files_of(disk).items()
        if name in segments_of(disk)
    }
    sample.compact(index)
    ends = [second - 1 for _, second in pairwise([*before.values(), 99])]
    left = [name for (name, _), end in zip(before.items(), ends, strict=True) if end > index]
    assert segments_of(disk) == (left or [max(before)])
    for node in (sample.node, started(disk)):
        base = header_of(segments_of(disk)[0], files_of(disk)[segments_of(disk)[0]]).first_index - 1
        assert node.log.read(base + 1, 15, 1 << 20) == sample.history.batches[base:]
    node = started(disk)
    node.check(sample.history)
    assert node.recovered.snapshot is not None
    assert node.recovered.snapshot.last_included_index == index


def test_append_after_compaction() -> None:
    """The test writes, truncates to the start of the log, closes, opens and compacts again."""
    sample = past()
    disk = sample.disk
    for term in range(2, 9):
        sample.write(900, 900, 20, term=term, commit_index=sample.history.last_index)
        started(disk).check(sample.history)
        last = sample.history.last_index
        sample.write(700, term=term + 1, truncate_after=last - 1)
        sample.node.log.reserve()
        sample.compact(last - 1)
        started(disk).check(sample.history)
        assert len(segments_of(disk)) <= 2
    sample.node.log.close()
    node = Compacted(disk, rng(2))
    node.check(sample.history)
    again = Past(disk, node, sample.history)
    again.write(10, 20, truncate_after=again.history.last_index - 1, term=12)
    started(disk).check(again.history)


def test_truncate_back_to_snapshot() -> None:
    """After a truncation to the entry before its first one, the log is empty and still begins at the same index."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng()))
    while len(segments_of(disk)) < 4:
        sample.write(900, 900)
    base = first_of(disk, segments_of(disk)[1]) - 1
    sample.compact(base)
    sample.write(10, 900, truncate_after=base, term=3)
    started(disk).check(sample.history)
    sample.write(truncate_after=base, hard_state=HardState(9, 1))
    node = started(disk)
    node.check(sample.history)
    assert (node.recovered.base_index, node.recovered.last_index) == (base, base)
    assert node.recovered.hard_state == HardState(9, 1)


def test_empty_compaction_is_noop() -> None:
    """The index is before the end of the first segment, or was compacted before."""
    sample = past()
    before = files_of(sample.disk)
    sample.disk.operations.clear()
    for index in (0, 1, 9, 9):
        sample.node.log.compact(index)
    assert files_of(sample.disk) == before
    assert sample.disk.operations == []


def test_compaction_frees_space() -> None:
    """The removals need no sync, because files that reappear after a power failure do no harm."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng()))
    while len(segments_of(disk)) < 8:
        sample.write(900, 900)
    sample.snapshot(sample.history.last_index)
    used = disk.used_bytes
    disk.operations.clear()
    sample.node.log.compact(sample.history.last_index)
    assert [what for what, _, _ in disk.operations] == ["remove"] * 7
    assert disk.used_bytes <= used - 7 * SEGMENT_BYTES
    assert len(segments_of(disk)) == 1


def test_log_that_is_broken_is_not_compacted() -> None:
    """The log reports its first error. A failed compaction also closes the log for writes."""
    sample = past()
    sample.snapshot(15)

    def fail(what: str, name: str) -> None:
        if what in ("rename", "remove"):
            raise OSError(5, "Input/output error")

    sample.disk.fault = fail
    with pytest.raises(StorageError, match="Input/output error") as raised:
        sample.node.log.compact(15)
    sample.disk.fault = None
    with pytest.raises(StorageError) as again:
        sample.node.log.compact(15)
    assert again.value is raised.value
    with pytest.raises(StorageError) as again:
        sample.write(10)
    assert again.value is raised.value
    started(sample.disk).check(sample.history)


def test_compacted_entries_are_unreadable() -> None:
    """A read of compacted entries returns nothing, also if it begins at the start of a batch."""
    sample = past()
    base = started(sample.disk).recovered.base_index
    last = sample.history.last_index
    assert base > 1
    for first in range(1, base + 1):
        assert sample.node.log.read(first, last, 1 << 20) == []
    assert sample.node.log.read(base + 1, last, 1 << 20) == sample.history.batches[base:]


def with_legacy_headers(files: dict[str, bytes], names: list[str]) -> dict[str, bytes]:
    """Return the files with old headers in these segments, which lack the index and term of the previous entry."""
    files = dict(files)
    for name in names:
        header = header_of(name, files[name])
        assert header.can_begin
        legacy = replace(header, prev_log_index=0, prev_log_term=0).encode()
        files[name] = legacy + files[name][len(legacy) :]
    return files


def of_five_segments() -> tuple[Past, dict[str, bytes]]:
    """Return a closed log and its files."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng()))
    while len(segments_of(disk)) < 5:
        sample.write(900, 900)
    sample.node.log.close()
    return sample, files_of(disk)


def test_legacy_segment_cannot_start_log() -> None:
    """Headers of an older version lack the previous entry.

    The log opens, and these segments stay until a later segment can be the first one.
    """
    sample, files = of_five_segments()
    names = segments_of(files)
    files = with_legacy_headers(files, names[:3])
    disk = disk_of(files)
    node = Compacted(disk, rng())
    node.check(sample.history)
    sample = Past(disk, node, sample.history)
    start = first_of(disk, names[3])
    sample.compact(start - 2)
    assert segments_of(disk) == names, "none of them can begin the log"
    started(disk).check(sample.history)
    sample.compact(start - 1)
    assert segments_of(disk) == names[3:]
    started(disk).check(sample.history)


def test_reappearing_legacy_segment_is_ignored() -> None:
    """The first segment is missing, so the old segments after it cannot begin the log.

    The log begins at the first segment that can.
    """
    sample, files = of_five_segments()
    names = segments_of(files)
    files = with_legacy_headers(files, names[:3])
    del files[names[0]]
    disk = disk_of(files)
    base = first_of(disk, names[3]) - 1
    disk = disk_of(files | {snapshot_name(base): bytes_of(sample.history.batches[:base])[1]})
    node = Compacted(disk, rng())
    node.check(sample.history)
    assert node.recovered.base_index == base
    assert segments_of(disk) == names[3:]


def test_legacy_log_with_missing_segment_is_refused() -> None:
    """No snapshot can replace the missing segment."""
    _, files = of_five_segments()
    names = segments_of(files)
    files = with_legacy_headers(files, names)
    del files[names[3]]
    assert refused(disk_of(files)) == f"/disk/{names[3]}: missing, {names[4]} follows it: {REMEDY}"


@pytest.mark.parametrize("left", [(0,), (1,), (0, 2), (1, 2), (0, 1, 2)])
def test_reappearing_prefix_is_ignored(left: tuple[int, ...]) -> None:
    """The removal was not durable: some of the first segments still exist, with gaps between them."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng()))
    while len(segments_of(disk)) < 5:
        sample.write(900, 900)
    whole = files_of(disk)
    names = segments_of(whole)
    index = header_of(names[3], whole[names[3]]).first_index - 1
    sample.compact(index)
    files = {name: data for name, data in files_of(disk).items() if not name.startswith("reserve")}
    assert segments_of(files) == names[3:]
    disk = disk_of(files | {names[at]: whole[names[at]] for at in left})
    node = Compacted(disk, rng(3))
    node.check(sample.history)
    kept = [names[at] for at in range(3) if all(later in left for later in range(at, 3))]
    assert segments_of(disk) == [*kept, *names[3:]]
    Past(disk, node, sample.history).write(30)
    assert contents_of(started(disk))[-1].last_index == sample.history.last_index + 1


def contents_of(node: Compacted) -> list[Batch]:
    recovered = node.recovered
    return node.log.read(recovered.base_index + 1, recovered.last_index, 1 << 30)


# -- where the summary begins


def test_open_replays_from_snapshot() -> None:
    """It continues from the snapshot, or from a footer that covers more entries, and counts no batch twice.

    Earlier records are not read.
    """
    for index in range(3, 16, 2):
        disk = WatchedDisk()
        sample = Past(disk, Compacted(disk, rng()))
        for n in range(1, 16, 3):
            sample.write(900, 800, 900, session=1 << 40, sequence=n, commit_index=max(0, n - 1))
        sample.snapshot(index)
        before = [
            name
            for name, following in pairwise(segments_of(disk))
            if header_of(following, files_of(disk)[following]).first_index - 1 <= index
        ]
        copy = disk_of(files_of(disk))
        node = Compacted(copy, rng())
        reads = [(file, size) for what, file, size in copy.operations if what == "pread" and file in before]
        assert all(size <= 4096 for _, size in reads)
        node.check(sample.history)


def test_truncation_covered_by_snapshot_is_not_replayed() -> None:
    """Entries were truncated and rewritten in the newest segment before the snapshot was taken. Their records are still there."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng()))
    sample.write(10, 20, 30, 40, session=1 << 40, sequence=1)
    sample.write(11, 21, 31, truncate_after=1, term=2, session=2 << 40, sequence=1)
    sample.write(12, truncate_after=3, term=3, session=2 << 40, sequence=3)
    sample.write(13, 14, term=3, session=3 << 40, sequence=1)
    for index in range(1, 7):
        sample.snapshot(index)
        node = started(disk)
        node.check(sample.history)
        assert node.recovered.commit_index == index


def test_damaged_footer_is_rebuilt_without_summary() -> None:
    """The snapshot covers more than the segment. The summary at the end of the segment is unknown and not needed."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng()))
    while len(segments_of(disk)) < 3:
        sample.write(900, 900, commit_index=sample.history.last_index)
    sample.write(30, commit_index=sample.history.last_index)
    name = segments_of(disk)[-2]
    for index in (
        sample.history.last_index,
        header_of(segments_of(disk)[-1], files_of(disk)[segments_of(disk)[-1]]).first_index - 1,
    ):
        files = files_of(disk)
        damaged = disk_of(files)
        damaged.flip(name, record_spans(files[name])[-1].offset + 40)
        older = Past(damaged, Compacted(damaged, rng()), sample.history)
        older.snapshot(2)
        older.node.log.close()
        damaged.flip(name, record_spans(files_of(damaged)[name])[-1].offset + 40)
        older.snapshot(index)
        node = Compacted(damaged, rng())
        node.check(sample.history)
        assert list(node.log.verify()) == []
        node.log.close()
        damaged.flip(snapshot_name(index), 40)
        node = Compacted(damaged, rng())
        assert node.recovered.snapshot is not None
        assert node.recovered.snapshot.last_included_index == 2
        node.check(sample.history)


# -- logs that restart after a snapshot


def reset_log(
    sample: Past, history: list[Batch], *batches: Batch, hard_state: HardState | None = None
) -> None:
    """Restart the log after this history."""
    base = base_of(history)
    sample.node.log.write([Persist(1, None, hard_state, batches, base.index, base)])
    base.summary.append(batch(base.index + 1, 9, session=9, sequence=1))
    sample.history = Model([*history, *batches], hard_state or sample.history.hard_state)


def other_history(last: int, term: int = 5) -> list[Batch]:
    return [batch(index, term, session=3 << 40, sequence=index) for index in range(1, last + 1)]


@pytest.mark.parametrize("last", [9, 17, 40])
def test_log_resets_after_snapshot(last: int) -> None:
    """Only the hard state remains. Later changes to the core's summary do not affect the log."""
    sample = past()
    history = other_history(last)
    receive(sample.node.files, *bytes_of(history))
    reset_log(sample, history)
    assert len(segments_of(sample.disk)) == 1
    assert sample.node.log.read(1, last, 1 << 20) == []
    node = started(sample.disk)
    node.check(sample.history)
    assert node.recovered.hard_state == HardState(4, None)
    assert (node.recovered.base_index, node.recovered.base_term) == (last, 5)
    assert node.recovered.commit_index == last
    sample.write(*[800] * 10, term=5)
    started(sample.disk).check(sample.history)
    assert len(segments_of(sample.disk)) == 3


def test_writes_grouped_with_reset_follow_it() -> None:
    """The group also contains an earlier write, of which only the hard state remains."""
    sample = past()
    history = other_history(30)
    receive(sample.node.files, *bytes_of(history))
    before = Persist(1, None, HardState(7, 2), (batch(18, 4), batch(19, 4)), 0)
    base = base_of(history)
    then = Persist(2, None, None, (batch(31, 7), batch(32, 7)), 31, base)
    sample.node.log.write([before, then])
    sample.history = Model([*history, batch(31, 7), batch(32, 7)], HardState(7, 2))
    node = started(sample.disk)
    node.check(sample.history)
    assert node.recovered.commit_index == 31
    again = Persist(3, 31, HardState(8, 1), (batch(32, 8),), 31)
    sample.node.log.write([again])
    sample.history = sample.history.stages(again)[-1]
    started(sample.disk).check(sample.history)


@pytest.mark.parametrize("behind", [3, 20])
def test_open_resets_log_older_than_snapshot(behind: int) -> None:
    """The crash happened after the snapshot was renamed and before the log restarted. The log ends before the snapshot."""
    sample = past()
    last = sample.history.last_index + behind
    history = [
        *sample.history.batches,
        *(batch(index, 4) for index in range(sample.history.last_index + 1, last + 1)),
    ]
    receive(sample.node.files, *bytes_of(history))
    disk = disk_of(files_of(sample.disk))
    Compacted(disk, rng(2))
    assert len(segments_of(disk)) == 1
    node = Compacted(disk, rng(3))
    node.check(Model(history, sample.history.hard_state))
    assert node.recovered.base_index == last
    assert len(segments_of(disk)) == 1
    Past(disk, node, Model(history, sample.history.hard_state)).write(20, term=5)
    assert contents_of(started(disk)) == [batch(last + 1, 5, size=20)]


def test_open_resets_conflicting_log() -> None:
    """The log has an entry of another term at the end of the snapshot. This entry and all later ones are removed."""
    sample = past()
    base = sample.history.batches[:12]
    history = [*base, *(batch(index, 6) for index in range(13, 16))]
    assert sample.history.last_index > 15
    receive(sample.node.files, *bytes_of(history))
    node = started(sample.disk)
    node.check(Model(history, sample.history.hard_state))
    assert node.recovered.base_index == node.recovered.last_index == 15


def test_snapshot_conflicting_with_commit_is_refused() -> None:
    """The snapshot or the log belongs to another cluster."""
    sample = past()
    sample.write(10, term=2, commit_index=16)
    history = [*sample.history.batches[:12], *(batch(index, 6) for index in range(13, 17))]
    snapshot = take(sample.node.files, history)
    disk = disk_of(files_of(sample.disk))
    why = refused(disk)
    assert f"/disk/{snapshot_name(snapshot.last_included_index)}: ends with an entry of term 6" in why
    assert (
        "which the log holds committed of term 2: one of them is of another copy, put the right one back"
        in why
    )


def test_older_snapshot_never_truncates() -> None:
    """The whole log stays, wherever in the log the snapshot ends."""
    for index in range(9, 17):
        sample = past()
        sample.snapshot(index)
        disk = disk_of(files_of(sample.disk))
        before = segments_of(disk)
        Compacted(disk, rng()).check(sample.history)
        assert segments_of(disk) == before


def test_snapshot_without_segments_is_refused() -> None:
    """The votes are lost."""
    sample = past()
    disk = disk_of({name: data for name, data in files_of(sample.disk).items() if not name.endswith(".log")})
    assert "/disk: all segments of the log are missing: find them, or replace this node" in refused(disk)


# -- missing files


def test_compacted_log_without_its_snapshot_is_refused() -> None:
    """The error names both files that would solve the problem."""
    sample = past()
    first = segments_of(sample.disk)[0]
    header = header_of(first, files_of(sample.disk)[first])
    disk = disk_of(files_of(sample.disk))
    disk.remove(snapshot_name(9))
    why = refused(disk)
    assert f"/disk/{name_of(header.predecessor)}: missing, {first} follows it: {REMEDY}, or " in why
    assert f"or {snapshot_name(header.prev_log_index)}, or a later snapshot" in why


@pytest.mark.parametrize("offset", [5, 60, -60, -3])
def test_compacted_log_whose_only_snapshot_is_damaged_is_refused(offset: int) -> None:
    """The error names the file, wherever the damage is."""
    sample = past()
    disk = disk_of(files_of(sample.disk))
    disk.flip(snapshot_name(9), offset % len(files_of(disk)[snapshot_name(9)]))
    assert f"/disk/{snapshot_name(9)}: damaged, and the log starts after it: {REMEDY}, or replace" in refused(
        disk
    )


def test_gap_after_snapshot_is_refused() -> None:
    """The newest snapshot is damaged and an older one ends before the log begins, or segments are missing between them."""
    sample = past()
    older = bytes_of(sample.history.batches[:3])[1]
    disk = disk_of(files_of(sample.disk) | {snapshot_name(3): older})
    Compacted(disk_of(files_of(disk)), rng()).check(sample.history)
    disk.flip(snapshot_name(9), 100)
    assert f"/disk/{snapshot_name(9)}: damaged, and the log starts after it" in refused(disk)
    disk.remove(snapshot_name(9))
    assert "missing, " in refused(disk)


def test_reset_log_without_snapshot_is_refused() -> None:
    """There never was an earlier segment, so only the snapshot can be missing."""
    sample = past()
    history = other_history(30)
    receive(sample.node.files, *bytes_of(history))
    reset_log(sample, history)
    disk = disk_of(files_of(sample.disk))
    disk.remove(snapshot_name(30))
    why = refused(disk)
    assert f"/disk/{snapshot_name(30)}: missing, the log starts after it with " in why
    assert "or a later snapshot" in why


def test_damaged_snapshot_falls_back_to_older() -> None:
    """The log must still contain the entries after the older snapshot."""
    sample = past()
    sample.snapshot(15)
    disk = disk_of(files_of(sample.disk))
    disk.flip(snapshot_name(15), 100)
    node = Compacted(disk, rng())
    node.check(sample.history)
    assert node.recovered.snapshot is not None
    assert node.recovered.snapshot.last_included_index == 9
    assert len(node.damages) == 1
    assert f"/disk/{snapshot_name(15)} at offset" in node.damages[0]


def test_damaged_snapshot_falls_back_to_full_log() -> None:
    """A complete log needs no snapshot."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng()))
    sample.write(10, 20, 30, commit_index=2)
    sample.snapshot(2)
    disk.flip(snapshot_name(2), 100)
    node = started(disk)
    node.check(sample.history)
    assert node.recovered.snapshot is None


@pytest.mark.parametrize("at", range(3))
def test_missing_segment_after_snapshot_is_detected(at: int) -> None:
    """Missing segments are detected in a compacted log too."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng()))
    while len(segments_of(disk)) < 6:
        sample.write(900, 900)
    sample.compact(5)
    name = segments_of(disk)[1:][at]
    copy = disk_of(files_of(disk))
    copy.remove(name)
    assert name in refused(copy)


@pytest.mark.parametrize("part", marked(range(10), slow_from=4))
def test_bit_flip_is_harmless_or_detected(part: int) -> None:
    """After a clean shutdown the node returns all data that it keeps, or an error names the file."""
    sample = past()
    sample.snapshot(15)
    sample.node.log.close()
    files = files_of(sample.disk)
    where = rng(part)
    for _ in range(100):
        name = where.choice(sorted(files))
        offset = where.randrange(len(files[name]))
        disk = disk_of(files)
        disk.flip(name, offset, where.randrange(8))
        try:
            node = Compacted(disk, rng())
            node.check(sample.history)
            damages = [*node.damages, *map(str, node.log.verify())]
        except (StorageError, ConfigurationError) as error:
            damages = [str(error)]
        assert all(damage.startswith(f"/disk/{name}") for damage in damages), f"{name} at {offset}"
        assert damages or name != snapshot_name(15)


# -- concurrent reads


def large_log() -> Past:
    """Return a log with batches of 60 KB in segments of 512 KiB. A read of one segment takes several calls."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng(), segment_bytes=512 << 10))
    for _ in range(20):
        sample.write(60_000)
    assert len(segments_of(disk)) == 3
    return sample


def drop(sample: Past) -> None:
    sample.compact(17)


def reset_to_snapshot(sample: Past) -> None:
    history = sample.history.batches[:20]
    take(sample.node.files, history)
    reset_log(sample, history)


@pytest.mark.parametrize("change", [drop, reset_to_snapshot])
@pytest.mark.parametrize("first", [1, 9, 17])
def test_segment_is_dropped_during_read(first: int, change: Callable[[Past], None]) -> None:
    """The segment is removed during any call of the read, and other entries are written immediately.

    The read returns complete batches of the old log, possibly fewer.
    """
    step = 0
    while True:
        sample = large_log()
        before = sample.history.batches
        calls = 0

        def meanwhile(what: str, name: str, sample: Past = sample, step: int = step) -> None:
            nonlocal calls
            if what not in ("open", "pread"):
                return
            calls += 1
            if calls == step + 1:
                sample.disk.fault = None
                change(sample)
                for _ in range(10):
                    sample.write(50_000, term=2)

        sample.disk.fault = meanwhile
        found = sample.node.log.read(first, 20, 1 << 30)
        sample.disk.fault = None
        assert found == before[first - 1 : first - 1 + len(found)]
        if calls <= step:
            assert step > 1
            break
        started_check(sample)
        sample.write(10, term=3)
        step += 1


def started_check(sample: Past) -> None:
    node = Compacted(disk_of(files_of(sample.disk)), rng(), segment_bytes=512 << 10)
    node.check(sample.history)


def test_compaction_is_not_reported_as_corruption() -> None:
    """A segment is removed after `verify` has started and before it reads this segment."""
    sample = large_log()

    def meanwhile(what: str, name: str) -> None:
        if what == "open" and name == name_of(1):
            sample.disk.fault = None
            sample.compact(20)

    sample.disk.fault = meanwhile
    assert list(sample.node.log.verify()) == []
    assert name_of(1) not in segments_of(sample.disk)


def test_concurrent_reads_are_consistent() -> None:
    """The threads read at any index during compactions. They get the rest of the log, a part of it, or nothing."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng()))
    sample.write(100)
    ended = threading.Event()
    wrong: list[object] = []
    interval = sys.getswitchinterval()

    def read(seed: int) -> None:
        where = rng(seed)
        while not ended.is_set():
            last = sample.history.last_index
            first = max(1, last - where.randrange(40))
            try:
                found = [one.first_index for one in sample.node.log.read(first, last, 1 << 20)]
            except Exception as error:
                wrong.append(error)
                return
            if found != list(range(first, first + len(found))):
                wrong.append((first, found))

    readers = [threading.Thread(target=read, args=(seed,)) for seed in (1, 2)]
    sys.setswitchinterval(1e-5)
    try:
        for reader in readers:
            reader.start()
        for n in range(sized(small=60, large=120)):
            sample.write(*[600] * 10)
            sample.snapshot(sample.history.last_index)
            sample.node.log.compact(sample.history.last_index - 5)
            if n % 7 == 0:
                reset_log(sample, sample.history.batches)
    finally:
        ended.set()
        for reader in readers:
            reader.join()
        sys.setswitchinterval(interval)
    assert wrong == []
    started(disk).check(sample.history)


# -- other content of a log


def test_configurations_below_the_snapshot_come_from_it() -> None:
    """The latest configuration stays in force after its entry is compacted."""
    disk = WatchedDisk()
    sample = Past(disk, Compacted(disk, rng()))
    only = type(fold([]).configuration)(fold([]).configuration.members, frozenset((2,)), cluster_id=b"c" * 16)
    one = Batch.build(Kind.CONFIGURATION, 1, 1, 1, join_payloads([only.encode()]))
    write = Persist(1, None, None, (one,), 0)
    sample.node.log.write([write])
    sample.history = sample.history.stages(write)[-1]
    for _ in range(8):
        sample.write(900, 900, commit_index=sample.history.last_index)
    sample.compact(sample.history.last_index)
    assert len(segments_of(disk)) == 1
    sample.write(30)
    node = started(disk)
    node.check(sample.history)
    assert node.recovered.summary.configuration == only
    assert node.recovered.summary.cluster_id == b"c" * 16


def test_footers_summarize_compacted_prefix() -> None:
    """This includes the entries before the snapshot."""
    sample = past()
    for n in range(16, 40, 3):
        sample.write(
            900, 800, 900, term=2, session=1 << 40, sequence=n, commit_index=sample.history.last_index
        )
    disk = sample.disk
    assert [record_spans(files_of(disk)[name])[-1].type for name in segments_of(disk)[:-1]] == [
        RecordType.FOOTER
    ] * (len(segments_of(disk)) - 1)
    node = started(disk)
    node.check(sample.history)
    session = node.recovered.summary.sessions.get(1 << 40)
    assert session is not None
    assert session.next_sequence == 40
    assert contents(node.log, node.recovered).batches == sample.history.batches[node.recovered.base_index :]
    assert isinstance(node.recovered.snapshot, Snapshot)
