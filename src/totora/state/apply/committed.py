"""`CommittedBatches`: provides an applier with the next committed batches, from memory or from storage."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from ...errors import RaftError
from ...raft.core.batch import Batch
from ...raft.node.reading import LogReader
from ...types import LogIndex
from .progress import Progress
from .stages import SUSPENDED


class CommittedBatches:
    """Loads the committed batches that an applier executes next.

    chunk_bytes: how much is taken from memory at once.
    on_loaded: called when storage has been read.
    commit_index: the last entry that may be applied.
    chunk: the batches that were loaded last.
    upcoming: the batches of `chunk` that are committed, and not begun.
    """

    def __init__(
        self, reader: LogReader, progress: Progress, chunk_bytes: int, on_loaded: Callable[[], None]
    ) -> None:
        self._reader = reader
        self._progress = progress
        self._chunk_bytes = chunk_bytes
        self._on_loaded = on_loaded
        self._is_loading = False
        self.commit_index: LogIndex = 0
        self.chunk: Sequence[Batch] = ()
        self.upcoming: Final[deque[Batch]] = deque()

    def refill(self) -> None:
        """Put the next committed batches into the empty queue `upcoming`.

        It stays empty if nothing more is committed, or if storage must be read first.
        """
        start = self._progress.first_index
        if self._is_loading or start > self.commit_index:
            return
        batches = self._reader.log.batches_from(start, self._chunk_bytes)
        if batches is None:
            self._is_loading = True
            self._reader.load_stored(start, self.commit_index, self._loaded)
        else:
            self._take(batches)

    def _loaded(self, batches: list[Batch] | RaftError) -> None:
        self._is_loading = False
        if isinstance(batches, RaftError):
            # The log could not be read, and the reader has already stopped the node.
            return
        self._take(batches)
        # A snapshot has replaced the state meanwhile, so other batches must be loaded.
        is_overtaken = bool(batches) and batches[0].first_index != self._progress.first_index
        if self.upcoming or is_overtaken:
            self._on_loaded()

    def _take(self, batches: list[Batch]) -> None:
        progress = self._progress
        if isinstance(progress.stage, SUSPENDED):
            return
        if batches and batches[0].first_index == progress.first_index:
            self.chunk = batches
            # Uncommitted entries are left out, because a new leader may still replace them.
            self.upcoming.extend([batch for batch in batches if batch.last_index <= self.commit_index])
