"""Tests of power failures at any disk operation, which may tear unsynced data.

Acknowledged entries stay, and truncated ones do not return.
"""

import pytest

from tests.machinery.marks import marked
from tests.raft.storage.model import batch, open_log
from tests.raft.storage.power_failures import live_through_power_failures
from totora.errors import StorageError
from totora.raft.core.effects import Persist
from totora.sim.env.disk import MemoryDisk


@pytest.mark.parametrize("seed", marked(range(200), slow_from=40, release_from=65))
def test_acknowledged_writes_survive_power_loss(seed: int) -> None:
    """The same disk is restarted many times."""
    live_through_power_failures(seed)


def test_failed_write_stops_log() -> None:
    """The disk returns EIO once and then works again. The log must not trust it (fsyncgate)."""
    for what in ("pwrite", "sync"):
        disk = MemoryDisk()
        log, _ = open_log(disk)
        log.write([Persist(1, None, None, (batch(1),), 0)])

        def fail(operation: str, name: str, what: str = what) -> None:
            if operation == what:
                raise OSError(5, "Input/output error")

        disk.fault = fail
        with pytest.raises(StorageError, match="Input/output error"):
            log.write([Persist(2, None, None, (batch(2),), 0)])
        disk.fault = None
        with pytest.raises(StorageError):
            log.write([Persist(3, None, None, (batch(2),), 0)])
