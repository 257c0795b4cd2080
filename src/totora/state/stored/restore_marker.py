"""`RestoreMarker`: remembers across a crash that a stored machine has not finished a restore."""

from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from ...errors import ConfigurationError
from ...ports import Disk
from ...raft.storage.file_names import RESTORING
from ...raft.storage.segment import named


class RestoreMarker:
    """The empty file `RESTORING`, which exists from before a restore until that has succeeded.

    A machine may commit a snapshot part by part. So while the file exists, the machine's index says nothing about its
    data. The methods block.

    disk: the data directory, or None if no marker is needed.
    is_set: whether the file exists.
    """

    def __init__(self, disk: Disk | None) -> None:
        self._disk: Final = disk
        self.is_set = disk is not None and RESTORING in disk.list()

    @contextmanager
    def restoring(self) -> Generator[None]:
        """Keep the file during this block, and also afterwards if the block raises an error."""
        if (disk := self._disk) is None:
            yield
            return
        with named(disk, RESTORING):
            if not self.is_set:
                disk.open(RESTORING, create=True).close()
                self.is_set = True
            disk.sync_dir()
        yield
        with named(disk, RESTORING):
            disk.remove(RESTORING)
            self.is_set = False
            disk.sync_dir()

    def require_whole_data(self) -> None:
        """Raise ConfigurationError if a start has found no saved state with which to repeat an interrupted restore.

        Data with the index 0 is refused too, because it may have some parts of the snapshot.
        """
        if self._disk is not None and self.is_set:
            raise ConfigurationError(
                "a restore of the state machine was interrupted, and its snapshot is lost: move the data of the machine "
                f"elsewhere, and then remove {self._disk.path}/{RESTORING}. The node builds the data again from its log"
            )
