"""Tests of rescue, which turns the log of one remaining node into that of a new cluster of one.

Nothing else changes, and after a crash the directory has the old or the new state.
"""

from __future__ import annotations

import random

import pytest

from tests.raft.storage.compacted import bytes_of, compacted_past, receive
from tests.raft.storage.directory import TYPES, WatchedDisk, closed_directory, disk_of, open_node, unchanged
from tests.raft.storage.model import CONFIGURATION, batch
from totora.errors import ConfigurationError
from totora.offline.frozen import frozen
from totora.offline.rescue import inspect, rescue
from totora.raft.core.batch import Kind
from totora.raft.core.configuration import Configuration
from totora.raft.core.skipping import resume_index, skips_to
from totora.raft.storage.identity import open_directory
from totora.sim.env.disk import MemoryDisk

FILES, MODEL = closed_directory()
SEGMENT_BYTES = 64 << 10
NOW_NS = 1_800_000_000 * 10**9


def test_inspection_is_read_only() -> None:
    disk = disk_of(FILES)
    with unchanged(disk):
        survivor = inspect(disk, random.Random(1))
    with frozen(disk, random.Random(1)) as found:
        recovered = found.recovered
    assert (survivor.node_id, survivor.others) == (1, (2,))
    assert survivor.last_index == recovered.last_index
    assert survivor.last_term == recovered.runs[-1][1]
    assert survivor.commit_index == recovered.commit_index
    assert survivor.term == recovered.hard_state.current_term


def test_rescue_creates_single_member_cluster() -> None:
    disk = disk_of(FILES)
    with frozen(disk, random.Random(1)) as found:
        before = list(found.batches(1, found.recovered.last_index))
        old = found.recovered
    assert rescue(disk, random.Random(7), SEGMENT_BYTES, NOW_NS) == inspect(disk_of(FILES), random.Random(1))
    with frozen(disk, random.Random(1)) as found:
        new = found.recovered
        *kept, added = found.batches(1, old.last_index + 1)
        skipped = list(found.batches(old.last_index + 2, new.last_index))
    assert kept == before
    assert new.last_index + 1 == resume_index(old.last_index + 1, NOW_NS)
    assert {skips_to(batch) for batch in skipped} == {new.last_index + 1}
    assert (added.kind, added.first_index, added.term) == (
        Kind.CONFIGURATION,
        old.last_index + 1,
        max(old.hard_state.current_term, old.runs[-1][1]) + 1,
    )
    configuration = new.summary.configuration
    assert [member.id for member in configuration.members] == [1]
    assert configuration.voters == {1}
    assert configuration.removed == (2,)
    assert configuration.version == old.summary.configuration.version + 1
    assert configuration.cluster_id not in (None, old.summary.configuration.cluster_id)
    assert (new.hard_state.current_term, new.hard_state.voted_for) == (added.term, 1)
    assert new.commit_index == old.commit_index
    opened = open_node(disk)
    opened.close()


@pytest.mark.parametrize("ahead", [False, True])
def test_compacted_log_is_rescued_with_snapshot(*, ahead: bool) -> None:
    """This includes a log that will restart after the snapshot."""
    disk = WatchedDisk()
    directory = open_directory(disk, random.Random(1), 1, CONFIGURATION, TYPES)
    directory.begin()
    sample = compacted_past(disk, random.Random(1), directory.store_id)
    last, term = sample.history.last_index, sample.history.last_term
    if ahead:
        last, term = 40, 6
        history = [*sample.history.batches, *(batch(index, 6) for index in range(18, 41))]
        receive(sample.node.files, *bytes_of(history))
    sample.node.log.close()
    directory.release()
    survivor = rescue(disk, random.Random(7), SEGMENT_BYTES, NOW_NS)
    assert (survivor.last_index, survivor.last_term) == (last, term)
    with frozen(disk, random.Random(1)) as found:
        recovered = found.recovered
        assert list(found.damages()) == []
    assert recovered.last_index + 1 == resume_index(last + 1, NOW_NS)
    assert recovered.snapshot is not None
    assert [member.id for member in recovered.summary.configuration.members] == [1]
    assert recovered.summary.last_user_index == last


def test_directory_in_use_is_untouched() -> None:
    disk = disk_of(FILES)
    opened = open_node(disk)
    try:
        with pytest.raises(ConfigurationError, match="in use"):
            rescue(disk, random.Random(1), SEGMENT_BYTES, NOW_NS)
    finally:
        opened.close()


def test_non_member_is_refused() -> None:
    """The node has no log of the cluster."""
    disk = MemoryDisk("/disk")
    opened = open_node(disk, node_id=4, configuration=Configuration.unknown())
    opened.close()
    with pytest.raises(ConfigurationError, match="is of node 4, which is no member as far as it knows"):
        inspect(disk, random.Random(1))


def test_invalid_directory_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="is not a data directory"):
        inspect(MemoryDisk("/disk"), random.Random(1))


def test_directory_without_log_is_refused() -> None:
    """The directory was created, but its node never started."""
    disk = MemoryDisk("/disk")
    open_directory(disk, random.Random(1), 4, Configuration.unknown(), TYPES).release()
    with pytest.raises(Exception, match="holds no log yet"):
        inspect(disk, random.Random(1))
