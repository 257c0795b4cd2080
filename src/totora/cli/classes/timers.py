"""`totora timers`: lists and cancels pending timers."""

from collections.abc import AsyncIterator
from typing import Final, NamedTuple

import click

from ...classes.declaring.schedules import Pending, Schedules
from ...classes.objects import Objects
from ...errors import InvalidRequest
from ...types import NUMBER_MAX
from ..inspection.values import time_of
from ..support.built_in import service_name
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed, Unusable
from ..support.running import run
from ..support.text import to_json
from ..support.user_code import import_objects, objects_option
from .inspection.typed_calls import TypedCallReader
from .records.cluster import client_of

RUNNING_COMMAND_S: Final = 120.0
"""Cancelling may take this much longer than --timeout, because it waits for a running command, which may hang."""


class _Which(NamedTuple):
    """The timers that --cancel selects: one by its ID, or all of a command. The unused field is 0 or empty."""

    id: int
    command: str


@click.command()
@objects_option
@click.option("--command", "command", metavar="OBJECT.COMMAND", help="List only the timers of this command.")
@click.option("--cancel", metavar="WHICH", help="Cancel these timers.")
@cluster_options(10.0)
def timers(options: ClusterOptions, name: str | None, command: str | None, cancel: str | None) -> None:
    """List the pending timers, the earliest first. WHICH is the ID of one, or OBJECT.COMMAND for all of that command. A cancelled
    timer never runs again, unless your program sets it again. Cancelling waits up to two minutes for a command that is running.

    --json: an object for each timer, with id, time, call and every_s (null if it does not repeat). With --cancel one object with
    cancelled, their number.
    """
    if command is not None and cancel is not None:
        raise Unusable("give --command or --cancel, not both")
    which = None if cancel is None else _parse(cancel)
    whole = Objects(import_objects(service_name(name, options)))

    async def main() -> None:
        async with client_of(options, whole):
            if which is None:
                await _list(options, whole, command or "")
            else:
                await _cancel(options, whole.program.schedules, which)

    run(main, "at once", use_uvloop=False)


def _parse(text: str) -> _Which:
    if "." in text and text.isprintable():
        return _Which(0, text)
    is_number = text.isascii() and text.isdigit() and len(text) <= len(str(NUMBER_MAX))
    if not is_number or int(text) > NUMBER_MAX:
        raise Unusable(f"--cancel needs the ID of a timer or OBJECT.COMMAND, not {text[:100]!r}")
    return _Which(int(text), "")


async def _list(options: ClusterOptions, whole: Objects, command: str) -> None:
    calls = TypedCallReader(whole)
    is_found = False
    async for timer in _all_pending(whole.program.schedules, command):
        is_found = True
        call = calls.read(timer.call)
        time = time_of(timer.due_ns)
        every_s = timer.period_ns / 1e9 if timer.period_ns else None
        if options.as_json:
            print(to_json({"id": timer.id, "time": time, "call": call, "every_s": every_s}))
        else:
            period = "" if every_s is None else f" every {every_s:,g} s"
            print(f"{timer.id} {time} {call}{period}")
    # Timers may remain for a command that was deleted, so an unknown name is an error only if no timer has it.
    if command and not is_found and command not in whole.program.stored.commands:
        raise Failed(f"the program has no command {command!r}")


async def _all_pending(schedules: Schedules, command: str) -> AsyncIterator[Pending]:
    """Yield the pending timers page by page, or only those of `command` if it is not empty.

    Each page shows another moment, so a repeating timer may be on several. It is yielded once.
    """
    repeating: set[int] = set()
    after: tuple[int, int] | None = None
    while True:
        page = await schedules.pending(after, command)
        for timer in page.timers:
            if timer.id not in repeating:
                yield timer
            if timer.period_ns:
                repeating.add(timer.id)
        if page.last is None:
            return
        after = page.last


async def _cancel(options: ClusterOptions, schedules: Schedules, which: _Which) -> None:
    # Send a query first, so that an unreachable cluster fails within --timeout. Cancelling has a much longer timeout.
    await schedules.pending(None, which.command)
    cancel = schedules.cancel.using(timeout_s=options.timeout_s + RUNNING_COMMAND_S)
    try:
        count = await cancel(which.id, which.command)
    except InvalidRequest as error:
        raise Failed(str(error)) from error
    if not count:
        raise Failed(f"no pending timer has the ID or the command {which.command or which.id}")
    if options.as_json:
        print(to_json({"cancelled": count}))
    else:
        print(f"cancelled {count:,} {'timer' if count == 1 else 'timers'}")
