"""`Startup`: holds requests back until this member has loaded the state, which contains the rights."""

from __future__ import annotations

import asyncio
from typing import Final

from ...errors import NodeStopped, RaftError
from ..store import Store

__all__ = ["Startup"]

RETRY_S: Final = 0.1


class Startup:
    """Whether this member has caught up once. Before, its store may be empty, and then seems to need no login."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.is_over = False
        self._task = asyncio.create_task(self._retry())

    async def catch_up(self) -> None:
        """Wait until this member has executed all that is committed. Raises RaftError."""
        await self._store.login("")
        self.is_over = True

    async def _retry(self) -> None:
        while not self.is_over:
            try:
                await self.catch_up()
            except NodeStopped:
                return
            except RaftError:
                await asyncio.sleep(RETRY_S)

    def close(self) -> None:
        self._task.cancel()
