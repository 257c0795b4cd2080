"""Tests that the description of a closed segment gives the same log as its records."""

from dataclasses import replace

import pytest

from tests.raft.storage.model import batch, open_log
from totora.raft.core.effects import HardState, Persist
from totora.raft.storage import recovery, wal
from totora.raft.storage.closing import CLOSED
from totora.raft.storage.segment import opened
from totora.sim.env.disk import MemoryDisk

SEGMENT_BYTES = 256 << 10


@pytest.fixture(params=[39, 40])
def disk(request, monkeypatch):
    """A closed log of two segments, with a truncation. The parameter is its commit index."""
    monkeypatch.setattr(wal, "ENTRIES_MIN", 5)
    disk = MemoryDisk()
    log, _ = open_log(disk, segment_bytes=SEGMENT_BYTES)
    batches = tuple(batch(n, size=10_000, session=7, sequence=n) for n in range(1, 41))
    log.write([Persist(1, None, HardState(1, 1), batches, 30)])
    log.write([Persist(2, 38, HardState(2, 3), (batch(39, 2), batch(40, 2)), request.param)])
    log.close()
    return disk


def content(disk):
    log, recovered = open_log(disk, segment_bytes=SEGMENT_BYTES)
    batches = log.read(1, recovered.last_index, 1 << 30)
    log.close()
    assert recovered.tail == batches[-len(recovered.tail) :]
    summaries = recovered.summary.encode(), recovered.summary.upto(recovered.commit_index).encode()
    return replace(recovered, summary=summaries, tail=[]), batches


def test_description_equals_the_records(disk, monkeypatch):
    with monkeypatch.context() as patch:
        patch.delattr(recovery, "_scan_newest")
        described = content(disk)
    disk.remove(CLOSED)
    assert described == content(disk)


@pytest.mark.parametrize("size", [1, SEGMENT_BYTES])
def test_outdated_description_is_ignored(disk, size, monkeypatch):
    monkeypatch.undo()
    log, _ = open_log(disk, segment_bytes=SEGMENT_BYTES)
    log.write([Persist(1, None, HardState(3, 2), (batch(41, 3, size=size),), 40)])
    log.close()
    recovered, batches = content(disk)
    assert (len(batches), recovered.commit_index, recovered.hard_state) == (41, 40, HardState(3, 2))


def test_damaged_description_is_ignored(disk):
    expected = content(disk)
    with opened(disk, CLOSED) as file:
        file.pwrite([b"\7"], 12)
    assert content(disk) == expected
