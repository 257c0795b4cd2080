"""Which entries and snapshots a log without a state machine keeps."""

from itertools import pairwise

import pytest

from totora.config import Settings
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.retention import SNAPSHOTS_MAX, Retention
from totora.raft.core.summary import Snapshot, log_bytes_in

from .cluster import Cluster
from .snapshots import STEP_BYTES


def plain(*, keep_until_trimmed=False, kind=Settings):
    settings = kind(snapshot_bytes=STEP_BYTES, keep_until_trimmed=keep_until_trimmed)
    c = Cluster(3, settings=settings, is_founded=True, is_plain=True)
    c.elect(1)
    c.deliver()
    return c


def append(c, *sizes):
    """Commit entries of these sizes. The leader takes the snapshots that are due."""
    for size in sizes:
        due = len(c.found(1, fx.SnapshotDue))
        c.propose(1, b"x" * size)
        c.deliver()
        if len(c.found(1, fx.SnapshotDue)) > due:
            c.take_snapshot(1)


def kept_bytes(c):
    return sum(batch.size_bytes for batch in c.disks[1].batches)


@pytest.mark.parametrize("size", [10, 300, 990, 2_950])
def test_log_keeps_the_promised_size_and_little_more(size):
    c = plain()
    append(c, 1_900)
    for each in [size, 20, 20] * 15:
        append(c, each)
        assert kept_bytes(c) >= STEP_BYTES
        assert kept_bytes(c) <= 2 * STEP_BYTES + max(size, 1_900) + 200
    assert c.nodes[1].log.base_index > 0


def test_commit_compacts_the_log_once_enough_follows_a_snapshot():
    c = plain()
    append(c, 1_700, 300)
    first, _ = c.nodes[1].retained
    assert c.nodes[1].log.base_index == 0
    append(c, 650)
    assert len(c.found(1, fx.SnapshotDue)) == 2
    assert c.nodes[1].log.base_index == first.last_included_index


def test_limit_keeps_entries_until_it_rises():
    c = plain()
    c.step(1, ev.CompactionLimited(0))
    append(c, *[400] * 12)
    assert c.nodes[1].log.base_index == 0
    c.step(1, ev.CompactionLimited(c.nodes[1].log.last_index))
    assert c.nodes[1].log.base_index > 0


@pytest.mark.parametrize("snapshots_max", [1, 4, 5, SNAPSHOTS_MAX])
@pytest.mark.parametrize("untrimmed", [0, 20])
def test_stuck_follower_does_not_stop_the_compaction(snapshots_max, untrimmed):
    """The simulator lowers the number of snapshots, by which the leader measures how far a follower may lag."""

    class FewSnapshots(Settings):
        def threshold(self, default):
            return snapshots_max if default == SNAPSHOTS_MAX else default

    c = plain(keep_until_trimmed=untrimmed > 0, kind=FewSnapshots)
    append(c, *[400] * 8)
    c.hold(3)
    stuck_index = c.nodes[1].commit_index
    for _ in range(80):
        append(c, 400)
        c.step(1, ev.Trimmed(max(1, c.nodes[1].commit_index - untrimmed)))
    assert c.nodes[1].log.base_index > stuck_index


def test_follower_gets_the_oldest_snapshot():
    c = plain()
    c.crash(3)
    append(c, *[400] * 12)
    c.drop()
    c.restart(3)
    c.advance(300)
    c.fetch(3)
    c.advance(300)
    assert c.nodes[3].log.base_index == c.nodes[1].log.base_index > 0
    assert c.disks[3].batches == c.disks[1].batches


def test_encoded_summary_has_the_size_of_the_log():
    c = plain()
    append(c, 400)
    assert log_bytes_in(c.nodes[1].log.summary.encode()) == kept_bytes(c)


def test_lost_snapshot_is_no_longer_offered():
    c = plain(keep_until_trimmed=True)
    append(c, *[1_000] * 5)
    oldest, *others = c.nodes[1].retained
    c.step(1, ev.SnapshotLost(oldest))
    assert c.nodes[1].retained == others


def test_snapshot_waits_until_its_entries_are_durable():
    c = plain()
    c.hold(1)
    for size in (10, 1_000, 1_000):
        c.propose(1, b"x" * size)
        c.deliver()
    assert c.nodes[1].commit_index == c.nodes[1].log.last_index
    c.write(1)
    assert not c.found(1, fx.SnapshotDue)
    c.release(1)
    assert [due.index for due in c.found(1, fx.SnapshotDue)] == [c.nodes[1].commit_index - 1]


def test_only_trimmed_entries_are_deleted():
    c = plain(keep_until_trimmed=True)
    append(c, *[1_000] * 6)
    node = c.nodes[1]
    assert node.log.base_index == 0
    for before in range(node.commit_index + 1):
        c.step(1, ev.Trimmed(before))
        assert node.log.first_index == (before if before > 2 else 1)


def test_trim_gives_up_neither_the_promised_size_nor_later_entries():
    c = plain(keep_until_trimmed=True)
    append(c, *[400] * 9)
    last_index = c.nodes[1].commit_index
    c.step(1, ev.Trimmed(1 << 60))
    assert c.nodes[1].log.base_index > 0
    assert kept_bytes(c) >= STEP_BYTES
    append(c, *[400] * 12)
    assert c.nodes[1].log.base_index <= last_index


def test_long_log_has_few_snapshots_at_even_distances():
    retention = Retention(Settings(snapshot_bytes=STEP_BYTES, keep_until_trimmed=True), {})
    for index in range(1, 1_001):
        retention.add(Snapshot(index, 1, 100, b""), index * STEP_BYTES)
    indexes = [snapshot.last_included_index for snapshot in retention.snapshots]
    assert (len(indexes), indexes[0], indexes[-1]) == (SNAPSHOTS_MAX, 1, 1_000)
    assert max(later - earlier for earlier, later in pairwise(indexes)) <= 1_000 / 15
