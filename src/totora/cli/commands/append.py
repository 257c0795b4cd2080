"""`totora append`: appends lines of text in their order, many at a time.

source -> lines -> groups -> sent -> acknowledged
"""

import asyncio
import os
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import click

from ...errors import ConfigurationError, InvalidRequest, NotAppended, RaftError
from ...raft.system.files import BINARY
from ...raft.system.streams import Source
from ...types import Entry
from ..support.append_view import Display, display_for
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.lines import Splitter
from ..support.running import explaining_wait, new_client, run, why_failed
from ..support.text import count, to_json, why

GROUP_LINES: Final = 256
GROUP_CHARACTERS: Final = 8_192
"""The maximum number of characters in a group of several lines.

That is at most 32 KiB of UTF-8, which every transport sends as one request.
"""

IN_FLIGHT_MAX: Final = 16
"""The maximum number of groups of lines that are sent and not acknowledged yet."""

LAST_ANSWERS_S: Final = 1.0
"""After Ctrl-C, the command waits this long for the outcome of lines that it has sent."""

_DEFINITE_FAILURES: Final = (InvalidRequest, NotAppended, ConfigurationError)

type PendingAppend = asyncio.Future[Sequence[Entry[str]]]


@click.command()
@click.argument("file", type=click.Path(), default="-")
@cluster_options(30.0, "Timeout for the acknowledgement of each line.")
def append(options: ClusterOptions, file: str) -> None:
    """Append the lines of FILE, or of the standard input, in their order and each exactly once.

    A line is UTF-8 without null characters, has at most 1 MiB, and ends in LF, CR LF or CR. The command succeeds when a
    majority of the nodes has written all lines to disk. It stops at the first line that fails, and reports how many lines were
    appended and for how many the outcome is unknown.

    --json: an object with appended, unknown, first_index, last_index and seconds, also after a failure.
    """
    source = sys.stdin.fileno() if file == "-" else os.open(file, os.O_RDONLY | BINARY)
    try:
        display = display_for(source, quiet=options.as_json)
        # The displays for a terminal explain a wait themselves.
        with display, explaining_wait(options) if type(display) is Display else nullcontext():
            appending = _Appending(Source(source, file), options, display)
            try:
                # uvloop would make the descriptor of the source non-blocking, also for other processes that share the terminal.
                run(appending.run, "in order", appending.account, use_uvloop=False)
            finally:
                if options.as_json:
                    print(appending.summary_as_json())
        if not options.as_json:
            print(appending.summary())
    finally:
        if file != "-":
            os.close(source)


@dataclass(slots=True, frozen=True)
class _Group:
    """Lines that are appended in one request: all or none."""

    first_number: int
    lines: list[str]

    @property
    def is_large(self) -> bool:
        return len(self.lines[0]) > GROUP_CHARACTERS

    def __str__(self) -> str:
        first, last = self.first_number, self.first_number + len(self.lines) - 1
        return f"line {first:,}" if first == last else f"lines {first:,} to {last:,}"


class _Appending:
    """Sends the lines of one run of `totora append`, and counts their outcomes.

    acknowledged: the number of committed lines.
    unknown: the number of lines that were sent and have no outcome yet.
    """

    def __init__(self, source: Source, options: ClusterOptions, display: Display) -> None:
        self.acknowledged = 0
        self.unknown = 0
        self._source = source
        self._options = options
        self._client = new_client(options, entry_type=str)
        self._display = display
        self._first: Entry[str] | None = None
        self._last: Entry[str] | None = None
        self._began_s = time.monotonic()
        self._seconds = 0.0
        self._in_flight: set[PendingAppend] = set()
        self._answered = asyncio.Event()
        self._failure: asyncio.Future[tuple[_Group, RaftError]] | None = None

    async def run(self) -> None:
        """Append all lines. If one fails, raises Failed with the reason and the number of appended lines."""
        self._failure = asyncio.get_running_loop().create_future()
        await self._client.start()
        sending = asyncio.ensure_future(self._send(self._failure))
        watching = asyncio.ensure_future(self._display.watch(self._client))
        try:
            first: list[asyncio.Future[Any]] = [sending, self._failure]
            await asyncio.wait(first, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            sending.cancel()
            await asyncio.wait([asyncio.ensure_future(self._at_most(0))], timeout=LAST_ANSWERS_S)
            raise
        finally:
            sending.cancel()
            watching.cancel()
            # Stopping the client ends every pending request, so the wait below cannot hang.
            await self._client.stop()
            await self._at_most(0)
            self._seconds = time.monotonic() - self._began_s
            await asyncio.wait([sending, watching])
        if self._failure.done():
            group, error = self._failure.result()
            raise Failed(f"{group}: {await why_failed(self._options, error)}; {self.account()}") from error
        try:
            await sending
        except (Failed, OSError) as error:
            raise Failed(f"{why(error)}; {self.account()}") from error

    # -- sending

    async def _send(self, failure: asyncio.Future[tuple[_Group, RaftError]]) -> None:
        """Send all lines. Returns, or raises an error of the source, when every line has an outcome."""
        try:
            async for group in self._groups():
                await self._at_most(0 if group.is_large else IN_FLIGHT_MAX - 1)
                if failure.done():
                    return
                self._append(group, failure)
                if group.is_large:
                    # Wait for the outcome of a long line. If the cluster refuses it for its size, no later line may be
                    # appended.
                    await self._at_most(0)
        except Failed, OSError:
            await self._at_most(0)
            raise
        await self._at_most(0)

    async def _groups(self) -> AsyncIterator[_Group]:
        splitter = Splitter()
        async for chunk in self._source.chunks():
            for group in _grouped(splitter.number + 1, splitter.feed(chunk)):
                yield group
        for group in _grouped(splitter.number + 1, splitter.end()):
            yield group

    async def _at_most(self, groups: int) -> None:
        """Wait until at most this many groups have no outcome."""
        while len(self._in_flight) > groups:
            self._answered.clear()
            await self._answered.wait()

    def _append(self, group: _Group, failure: asyncio.Future[tuple[_Group, RaftError]]) -> None:
        self.unknown += len(group.lines)
        self._display.sending(len(group.lines))
        pending = self._client.append(group.lines)
        self._in_flight.add(pending)
        pending.add_done_callback(partial(self._settle, group, failure))

    # -- outcomes

    def _settle(
        self, group: _Group, failure: asyncio.Future[tuple[_Group, RaftError]], pending: PendingAppend
    ) -> None:
        self._in_flight.discard(pending)
        self._answered.set()
        if pending.cancelled():
            return
        match pending.exception():
            case None:
                self._acknowledged(pending.result())
            case RaftError() as error:
                if isinstance(error, _DEFINITE_FAILURES):
                    self.unknown -= len(group.lines)
                if not failure.done():
                    failure.set_result((group, error))
            case error:
                if not failure.done():
                    failure.set_exception(error)

    def _acknowledged(self, entries: Sequence[Entry[str]]) -> None:
        self.unknown -= len(entries)
        self.acknowledged += len(entries)
        # The indexes are compared, because answers may arrive in another order than the lines were sent.
        if self._first is None or entries[0].index < self._first.index:
            self._first = entries[0]
        if self._last is None or entries[-1].index > self._last.index:
            self._last = entries[-1]
        self._display.acknowledged(entries)

    # -- the summary

    def account(self) -> str:
        """Say how many lines were appended, and how many have an unknown outcome, for the message after a failure."""
        done = f"{count(self.acknowledged, 'line')} appended" if self.acknowledged else "nothing was appended"
        return f"{done}, the outcome of {self.unknown:,} more is unknown" if self.unknown else done

    def summary(self) -> str:
        """Say how many lines were appended, where and how fast, for the message after a success."""
        if self._first is None or self._last is None:
            return "no lines, nothing appended"
        first, last = self._first.index, self._last.index
        where = f"index {first:,}" if first == last else f"indexes {first:,} to {last:,}"
        rate = self.acknowledged / max(self._seconds, 1e-6)
        return (
            f"{count(self.acknowledged, 'line')} appended, {where}, in {self._seconds:.1f} s ({rate:,.0f}/s)"
        )

    def summary_as_json(self) -> str:
        fields: dict[str, Any] = {
            "appended": self.acknowledged,
            "unknown": self.unknown,
            "first_index": self._first.index if self._first else None,
            "last_index": self._last.index if self._last else None,
            "seconds": round(self._seconds, 3),
        }
        return to_json(fields)


def _grouped(first_number: int, lines: Iterator[str]) -> Iterator[_Group]:
    """Group lines into requests. If `lines` raises Failed, this yields the lines before the error first, and then raises it."""
    group: list[str] = []
    characters = 0
    failed: Failed | None = None
    try:
        for line in lines:
            if group and (len(group) == GROUP_LINES or characters + len(line) > GROUP_CHARACTERS):
                yield _Group(first_number, group)
                first_number += len(group)
                group, characters = [], 0
            group.append(line)
            characters += len(line)
    except Failed as error:
        failed = error
    if group:
        yield _Group(first_number, group)
    if failed is not None:
        raise failed
