"""`DirectoryWatch`: checks regularly that the files of a running node still exist."""

import asyncio
from collections.abc import Callable
from typing import Final

from ...errors import StorageError
from ...ports import Ports, Timer
from ..system.worker import on_worker

CHECK_NS: Final = 500_000_000
DELETION_NS: Final = 250_000_000
"""How long to wait for a deletion of the data directory to reach the log, after a state machine on disk has failed.

The machine's own files may be deleted first.
"""
DELETION_CHECK_S: Final = 0.02


class DirectoryWatch:
    """Calls `fail` when a file of the data directory was deleted.

    The check runs between the writes of the log, so no write completes while it is delayed.
    """

    def __init__(self, ports: Ports, fail: Callable[[BaseException], None]) -> None:
        self._ports = ports
        self._fail = fail
        self._timer: Timer | None = None

    def start(self) -> None:
        ports = self._ports
        if ports.missing_file is not None:
            when_ns = ports.clock.now_ns() + CHECK_NS
            self._timer = ports.clock.call_at(
                when_ns, lambda: ports.writer.submit(self._check, self._checked)
            )

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def check_now(self) -> StorageError | None:
        """Check the data directory now. Returns an error that names a deleted file, or None if none is missing."""
        return None if self._ports.missing_file is None else await on_worker(self._ports.writer, self._check)

    async def check_for_a_while(self, ended: asyncio.Event) -> StorageError | None:
        """Repeat `check_now` for up to `DELETION_NS`, to notice a deletion that is still in progress.

        ended: ends the wait early.
        """
        clock = self._ports.clock
        until_ns = clock.now_ns() + DELETION_NS
        while (deletion := await self.check_now()) is None:
            if ended.is_set() or clock.now_ns() >= until_ns:
                return None
            await asyncio.sleep(DELETION_CHECK_S)
        return deletion

    def _check(self) -> StorageError | None:
        disk, missing_file = self._ports.disk, self._ports.missing_file
        try:
            if disk is None or missing_file is None or (name := missing_file()) is None:
                return None
        except OSError:
            return None  # The log itself reports a failing disk or a lack of file descriptors.
        return StorageError(
            f"{disk.path}/{name}",
            None,
            "deleted or replaced while the node was running. The node has left the cluster, and its data is gone when "
            "this process ends: run `totora backup` first",
        )

    def _checked(self, deletion: StorageError | None, error: BaseException | None) -> None:
        if self._timer is None:
            return
        if (cause := error or deletion) is None:
            self.start()
        else:
            self._fail(cause)
