"""`totora failed-timers`: lists, retries and discards the timers whose commands have raised an error."""

import click

from ...classes.declaring.schedules import Failure, Schedules
from ...classes.objects import Objects
from ...raft.wire.object_entries import name_of_call
from ..inspection.values import time_of
from ..support.built_in import service_name
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed, Unusable
from ..support.running import run
from ..support.text import escape, to_json
from ..support.user_code import import_objects, objects_option
from .inspection.typed_calls import TypedCallReader
from .records.cluster import client_of


@click.command()
@objects_option
@click.option("--retry", metavar="WHICH", help="Run these timers again.")
@click.option("--discard", metavar="WHICH", help="Forget these failures.")
@cluster_options(10.0)
def failed_timers(options: ClusterOptions, name: str | None, retry: str | None, discard: str | None) -> None:
    """List the timers whose commands have raised an error. WHICH is the ID of one, or OBJECT.COMMAND for all of that command. A
    retry runs once, soon afterwards, and is listed with a new ID if it fails too. A repeating timer continues in any case.

    --json: an object for each timer, with id, time, call, error and failed_runs.
    """
    if retry is not None and discard is not None:
        raise Unusable("give --retry or --discard, not both")
    whole, which = Objects(import_objects(service_name(name, options))), discard if retry is None else retry
    schedules, calls = whole.program.schedules, TypedCallReader(whole)
    change, done = (schedules.discard, "discarded ") if retry is None else (schedules.retry, "retrying ")

    def show(prefix: str, id: int, runs: int, failure: Failure) -> None:
        call, time = calls.read(failure.call), time_of(failure.time_ns)
        if options.as_json:
            print(
                to_json({"id": id, "time": time, "call": call, "error": failure.error, "failed_runs": runs})
            )
        else:
            count = f" ({runs:,} failed runs)" if runs > 1 else ""
            print(f"{prefix}{id} {time} {call} raised {escape(failure.error)}{count}")

    async def main() -> None:
        is_found = which is None
        async with client_of(options, whole):
            for id, runs, failure in await _all_failures(schedules):
                if which is None:
                    show("", id, runs, failure)
                elif which in (str(id), command := name_of_call(failure.call)):
                    if retry is not None and command not in whole.program.stored.commands:
                        raise Failed(f"the program no longer has the command {command}: use --discard")
                    if await change(id):
                        is_found = True
                        show(done, id, runs, failure)
        if not is_found:
            raise Failed(f"no failed timer has the ID or the command {which!r}")

    run(main, "at once", use_uvloop=False)


async def _all_failures(schedules: Schedules) -> list[tuple[int, int, Failure]]:
    found: list[tuple[int, int, Failure]] = []
    while page := await schedules.page(found[-1][0] if found else 0):
        found += page
    return found
