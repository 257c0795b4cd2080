"""Sends the lines to the cluster, one request for each, and records the acknowledgements."""

import asyncio
import time
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from ...errors import RaftError
from ...types import Entry, Term
from ..support.exits import Failed

IN_FLIGHT: Final = 256
"""The maximum number of lines that are sent and not acknowledged yet."""

TIMEOUT_S: Final = 30.0
"""Timeout for the acknowledgement of a line. It is longer than any election."""


class Proposer(Protocol):
    def propose(self, entry: str, *, timeout_s: float | None = None) -> Awaitable[Entry[str]]: ...


@dataclass(frozen=True, slots=True)
class TakeOver:
    """The first acknowledgement of a line by a new leader.

    at_s: its time on the monotonic clock.
    """

    at_s: float
    term: Term


class Feed:
    """Sends all lines in order.

    acknowledged: the entry of each acknowledged line, by line number from 0.
    """

    def __init__(self, lines: Sequence[str]) -> None:
        self.lines = lines
        self.acknowledged: dict[int, Entry[str]] = {}
        self._next = 0
        self._goals: list[tuple[int, asyncio.Future[None]]] = []
        self._awaited: tuple[Term, asyncio.Future[TakeOver]] | None = None
        # The last quarter is sent after the leader was killed, so that the next leader gets lines even if the text is short.
        self._held_from = len(lines) - max(1, len(lines) // 4)
        self._released = asyncio.Event()

    async def run(self, client: Proposer) -> None:
        """Send all lines, and return when each is acknowledged. Raises Failed for the first line that is not."""
        workers = [asyncio.ensure_future(self._send(client)) for _ in range(IN_FLIGHT)]
        try:
            await asyncio.gather(*workers)
        finally:
            for worker in workers:
                worker.cancel()
            await asyncio.wait(workers)

    async def _send(self, client: Proposer) -> None:
        while self._next < len(self.lines):
            number = self._next
            self._next += 1
            if number >= self._held_from:
                await self._released.wait()
            try:
                entry = await client.propose(self.lines[number], timeout_s=TIMEOUT_S)
            except RaftError as error:
                raise Failed(f"line {number + 1:,} is not acknowledged: {error}") from error
            self.acknowledged[number] = entry
            if self._awaited is not None and entry.term > self._awaited[0]:
                self._awaited[1].set_result(TakeOver(time.monotonic(), entry.term))
                self._awaited = None
            if self._goals:
                self._check_goals()

    def release(self) -> None:
        """Allow the last quarter of the lines to be sent."""
        self._released.set()

    def _check_goals(self) -> None:
        for goal, reached in self._goals:
            if len(self.acknowledged) >= goal and not reached.done():
                reached.set_result(None)
        self._goals = [pair for pair in self._goals if not pair[1].done()]

    async def reached(self, share: float) -> None:
        """Wait until this share of all lines is acknowledged."""
        goal = asyncio.get_running_loop().create_future()
        self._goals.append((int(len(self.lines) * share), goal))
        self._check_goals()
        await goal

    def taken_over(self, term: Term) -> asyncio.Future[TakeOver]:
        """Return a future for the first acknowledgement in a term above `term`."""
        future: asyncio.Future[TakeOver] = asyncio.get_running_loop().create_future()
        self._awaited = term, future
        return future
