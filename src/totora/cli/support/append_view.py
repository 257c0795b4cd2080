"""What `totora append` shows on stderr while it runs: nothing, a progress bar, or the index of each line that the user types."""

import asyncio
import os
import stat
import sys
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Sequence
from typing import Final

lazy from rich.console import Console, Group, RenderableType
lazy from rich.live import Live
lazy from rich.progress_bar import ProgressBar
lazy from rich.table import Table
lazy from rich.text import Text

from ...facade.client import Client
from ...raft.client.diagnosis import ASK_S, why_unavailable
from ...types import Entry
from .text import count, escape

FRAME_S: Final = 0.1
FRAMES_OF_RATE: Final = 20
BAR_MAX: Final = 40
BESIDE_BAR: Final = 34
EXPLAIN_AFTER_S: Final = 1.0
"""If lines are unanswered for longer than this, the reason is shown."""


class Display:
    """Shows nothing, and is the base of the other displays. A context manager."""

    def __init__(self) -> None:
        self.sent = 0
        self.appended = 0

    def __enter__(self) -> Display:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def sending(self, lines: int) -> None:
        self.sent += lines

    def acknowledged(self, entries: Sequence[Entry[str]]) -> None:
        self.appended += len(entries)

    async def watch(self, client: Client[str]) -> None:
        """Update the display while lines are sent, until this is cancelled."""


class _Live(Display, ABC):
    async def watch(self, client: Client[str]) -> None:
        """Update the display, and show the reason if no lines are being appended."""
        moved_s, appended = time.monotonic(), -1
        while True:
            now = time.monotonic()
            if self.appended not in (appended, self.sent):
                moved_s = now
            appended = self.appended
            if appended == self.sent:
                moved_s = now
            waited_s = now - moved_s
            why = (
                why_unavailable(await client.statuses(timeout_s=ASK_S))
                if waited_s > EXPLAIN_AFTER_S
                else None
            )
            self.frame(why, waited_s)
            await asyncio.sleep(FRAME_S)

    @abstractmethod
    def frame(self, why: str | None, waited_s: float) -> None:
        """Update the display. This is called ten times a second.

        why: the reason why lines are not being appended. None: lines are being appended, or no reason is known.
        waited_s: the time since the last progress.
        """


class Typed(_Live):
    """Shows the index of each line that the user types."""

    def __init__(self) -> None:
        super().__init__()
        self._shown_reason: str | None = None

    def __enter__(self) -> Typed:
        self._print("each line becomes an entry; Ctrl-D ends")
        return self

    def acknowledged(self, entries: Sequence[Entry[str]]) -> None:
        super().acknowledged(entries)
        self._shown_reason = None
        for entry in entries:
            self._print(f"  index {entry.index:,}")

    def frame(self, why: str | None, waited_s: float) -> None:
        if why is not None and why != self._shown_reason:
            self._shown_reason = why
            self._print(f"  waiting: {escape(why)}")

    def _print(self, what: str) -> None:
        print(what, file=sys.stderr)


class Bar(_Live):
    """Shows a progress bar on a terminal.

    size_bytes: the size of the source. None: it is not known.
    """

    def __init__(self, size_bytes: int | None, console: Console | None = None) -> None:
        super().__init__()
        self._size_bytes = size_bytes
        self._appended_bytes = 0
        self._past: deque[tuple[float, int]] = deque(maxlen=FRAMES_OF_RATE)
        self._console = console or Console(stderr=True, highlight=False)
        self._live = Live(console=self._console, auto_refresh=False, transient=True)

    def __enter__(self) -> Bar:
        self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._live.stop()

    def acknowledged(self, entries: Sequence[Entry[str]]) -> None:
        super().acknowledged(entries)
        self._appended_bytes += sum(len(entry.value.encode()) + 1 for entry in entries)

    def frame(self, why: str | None, waited_s: float) -> None:
        self._past.append((time.monotonic(), self.appended))
        (since_s, before), (now_s, after) = self._past[0], self._past[-1]
        rate = (after - before) / (now_s - since_s) if now_s > since_s else 0.0
        waiting = None if why is None else f"waiting for {waited_s:.0f} s: {escape(why)}"
        self._live.update(self._render(rate, waiting), refresh=True)

    def _render(self, rate: float, waiting: str | None) -> RenderableType:
        row: list[RenderableType] = [Text(f"{count(self.appended, 'line')}  {rate:,.0f}/s")]
        if self._size_bytes:
            done = min(self._appended_bytes, self._size_bytes)
            width = max(1, min(BAR_MAX, self._console.width - BESIDE_BAR))
            bar = ProgressBar(self._size_bytes, done, width, complete_style="blue", finished_style="blue")
            row = [bar, Text(f"{done / self._size_bytes:4.0%}", style="bold"), *row]
        table = Table.grid(padding=(0, 2, 0, 0))
        table.add_row(*row)
        return table if waiting is None else Group(table, Text(waiting, style="yellow"))


def display_for(source: int, *, quiet: bool) -> Display:
    """Return the display for this source (a file descriptor) and for stderr."""
    if quiet or not sys.stderr.isatty() or os.environ.get("TERM") == "dumb":
        return Display()
    if os.isatty(source):
        return Typed()
    status = os.fstat(source)
    return Bar(status.st_size if stat.S_ISREG(status.st_mode) else None)
