"""Reads the log from the data directory of a stopped node, without changing anything."""

import random
from pathlib import Path

from ...offline.frozen import frozen
from ...raft.api.ranges import entries_of
from ...raft.system.disk import RealDisk
from ...raft.wire.entries import EntryCodec
from ...types import Entry


def read_log(data_dir: Path) -> list[Entry[str]]:
    """Return the users' entries that the node would have after a restart. The node must be stopped.

    Raises ConfigurationError, StorageError, OSError, DecodeFailed.
    """
    with frozen(RealDisk(str(data_dir)), random.SystemRandom()) as found:
        last_index = found.recovered.last_index
        return entries_of(EntryCodec(str), found.batches(1, last_index), 1, last_index)
