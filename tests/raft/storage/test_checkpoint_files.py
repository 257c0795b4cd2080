"""Tests the files of checkpoints."""

import random

from tests.raft.storage.crashing import end
from totora.raft.storage.checkpoints import CheckpointFiles, Label
from totora.sim.env.disk import MemoryDisk


def test_removed_checkpoint_stays_removed():
    """A repair can go back to an earlier entry. If the later checkpoint returned, the next start would use it."""
    disk = MemoryDisk()
    files = CheckpointFiles(disk)
    files.create(9, 1, Label(1)).finish()
    repaired = files.create(5, 1, Label(1)).finish()
    files.keep_only([repaired])
    end(disk, "lost", random.Random(0))
    files = CheckpointFiles(disk)
    files.open()
    assert files.found() == [repaired]
