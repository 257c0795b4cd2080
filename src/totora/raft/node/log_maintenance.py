"""`LogMaintenance`: prepares the next file of the log and removes old ones, between writes."""

from __future__ import annotations

from functools import partial
from typing import Final

from ...types import LogIndex
from ..storage.segment import is_shortage
from .node_context import NodeContext

AGAIN_NS: Final = 1_000_000_000
"""The pause before the next log file is prepared again, after a lack of disk space or file descriptors."""


class LogMaintenance:
    """Prepares the next file of a node's log and removes old ones, until `stop` is called.

    A lack of disk space or file descriptors is logged once, until a file could be prepared again.
    """

    def __init__(self, node: NodeContext) -> None:
        self._store, self._writer, self._clock = node.opened.store, node.ports.writer, node.ports.clock
        self._fail, self._log = node.fail, node.log
        self._reserving = False
        self._stopped = False
        self._is_short = False
        self._again_ns = 0

    @property
    def is_short(self) -> bool:
        """Whether the last attempt to maintain the log's files has lacked disk space or a file descriptor."""
        return self._is_short

    def stop(self) -> None:
        """Begin no further work, because the log is about to be closed."""
        self._stopped = True

    def reserve(self) -> None:
        """Prepare the next file if necessary, in slices, so that writes can run in between."""
        if self._store.reserve_due:
            self._attempt()

    def tick(self) -> None:
        """Try again to prepare the next log file after a lack of disk space or file descriptors.

        Otherwise an idle node would report that lack until its next write.
        """
        if self._is_short:
            self._attempt()

    def _attempt(self) -> None:
        if self._stopped or self._reserving:
            return
        if self._is_short and self._clock.now_ns() < self._again_ns:
            return
        self._reserving = True
        self._writer.submit(self._store.reserve, self._reserved)

    def _reserved(self, _: None, error: BaseException | None) -> None:
        self._reserving = False
        if error is not None:
            self._failed(error)
        else:
            self._is_short = False
            self.reserve()

    def compact(self, base_index: LogIndex) -> None:
        """Remove the log before this index, in parts, so that writes can run in between."""
        self._writer.submit(partial(self._store.compact, base_index), partial(self._compacted, base_index))

    def _compacted(self, base_index: LogIndex, has_more: bool | None, error: BaseException | None) -> None:
        if error is not None:
            self._failed(error)
        elif has_more and not self._stopped:
            self.compact(base_index)

    def _failed(self, error: BaseException) -> None:
        if not is_shortage(error):
            self._fail(error)
            return
        self._again_ns = self._clock.now_ns() + AGAIN_NS
        if not self._is_short and not self._stopped:
            self._is_short = True
            self._log("warning", "disk_short", cause=str(error))
