"""The interface between a node and its storage.

Calls block, so the node makes them on a Worker: writes on one, and reads on another at the same time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from ...types import LogIndex
from ..core.batch import Batch
from ..core.effects import Persist
from ..core.log import Recovered


class LogStore(Protocol):
    """Stores the log and the hard state."""

    def recover(self) -> Recovered:
        """Read the log and repair a torn tail. Must be called once, before all other methods. Raises StorageError."""
        ...

    def write(self, group: Sequence[Persist]) -> None:
        """Carry out these writes in order. Returns when all of them are on stable storage. Raises StorageError.

        If a write has a `base`, the snapshot must be on stable storage. The summary in it is copied, and must not change during
        the call. After a failure the store cannot be used any more, and the node stops: a failed sync is never retried.
        """
        ...

    def read(self, first_index: LogIndex, last_index: LogIndex, max_bytes: int) -> list[Batch]:
        """Read whole, verified batches, from the one that contains `first_index` to the one that contains `last_index`.

        Stops before `max_bytes` is exceeded, but returns at least one batch. The list is empty only if `first_index` was
        truncated or compacted since the read was requested. May run at the same time as `write` and `compact`, but only for
        entries that were written before.

        Raises StorageError. After a shortage (`segment.is_shortage`) the call may be repeated. After damage the store cannot be
        used any more.
        """
        ...

    def compact(self, base_index: LogIndex) -> bool:
        """Remove entries up to `base_index`, which must be the end of a batch. Some of them may stay. Called between writes.

        Returns whether it must be called again: a long log is removed in parts, so that writes can run in between.

        A snapshot on stable storage must include these entries. Raises StorageError. After a shortage (`segment.is_shortage`) the
        store can still be used, and a later call removes the rest. After other errors it cannot be used any more.
        """
        ...

    @property
    def reserve_due(self) -> bool:
        """Whether `reserve` should be called. Call it between writes until this is False."""
        ...

    def reserve(self) -> None:
        """Allocate a part of the space that later writes need, so that a full disk is detected early. Raises StorageError.

        After a shortage (`segment.is_shortage`) the store can still be used, and the call may be repeated later.
        """
        ...

    def close(self) -> None:
        """Write the mark of a clean shutdown, and close all files."""
        ...
