"""`totora lock`, `elect` and `once`: run a command while holding a lock, while winning an election, or once per period."""

import asyncio
import socket
import sys
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final, NoReturn

import click

from ...class_names import encoded_as
from ...errors import LeaseLost, NotYet, RaftError
from ...facade.client import Client
from ...objects.batteries import Batteries
from ...objects.holding import Held
from ...objects.once import PERIOD_MAX_S, Once, Run, format_period
from ...raft.client.diagnosis import why_unavailable
from ...raft.system.platforms import require_posix
from ..supervision.children import run_job
from ..supervision.inherited import inherited
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.options import Period, Seconds
from ..support.running import new_client, run, why_failed
from ..support.text import escape

SILENT_S: Final = 3.0
"""After this time, the command prints what it is waiting for."""

GRACE_S: Final = 5.0
"""The time between SIGTERM and SIGKILL for the user's command.

If the lock was lost, the command gets a tenth of the lease instead, because others can get the lock a fifth of the
lease later.
"""

_LOCK: Final = """Wait for the lock NAME, run COMMAND while holding it, and exit with the exit code of COMMAND.

\b
totora lock database -- ./migrate.sh --all

COMMAND and all processes that it started are stopped if the lock is lost, because the cluster was unreachable for the time
--ttl, and if this command is stopped or killed. After SIGTERM they have 5 s to clean up, and the lock is held until all have
ended. Ctrl-C goes to COMMAND, which may continue.

The variable TOTORA_TOKEN contains a fencing token, a number that is higher for each new holder. Systems that COMMAND writes
to can use it to reject writes of former holders.

Every caller runs COMMAND in turn. For a job that cron starts on several hosts, use totora once.
"""


_ELECT: Final = """Run this on several hosts: COMMAND runs on one of them, and on another one if that host fails.

\b
totora elect scheduler -- ./scheduler.py

A host that loses the election's lease stops COMMAND and all processes that it started, and takes part in the next election.
When COMMAND ends, this command ends with its exit code. TOTORA_TOKEN: see totora lock.
"""

_ONCE: Final = """Put this into the crontab of several hosts: one of them runs COMMAND in each period, and the others wait for it.

\b
0 3 * * * totora once nightly --per 1d -- ./report.sh

If COMMAND fails or its host dies, the next host runs it. So COMMAND may run twice in a period. Runs do not overlap. Each host
finds the period by its own clock: days begin at midnight in UTC, and weeks on Monday.

The exit code is that of COMMAND if it ran here, 0 if it has succeeded in this period, and 1 if the lock was lost or the time for
waiting is over. TOTORA_PERIOD contains the start of the period. TOTORA_TOKEN and lost locks: see totora lock.
"""


def _holding[F: Callable[..., Any]](command: F) -> F:
    """Add the arguments and options that `totora lock`, `totora elect` and `totora once` share."""
    for option in (
        click.option(
            "--ttl",
            type=Seconds(),
            metavar="SECONDS",
            default=10.0,
            show_default=True,
            help="Lease time: after a crash, others wait this long.",
        ),
        click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED),
        click.argument("name"),
    ):
        command = option(command)
    return command


@click.command(help=_LOCK)
@_holding
@click.option(
    "--places",
    type=click.IntRange(min=1),
    metavar="N",
    default=1,
    show_default=True,
    help="Maximum number of holders.",
)
@click.option(
    "--timeout", "wait_s", type=Seconds(), metavar="SECONDS", help="Maximum waiting time. Default: no limit."
)
@cluster_options(timeout_help=None, has_json=False)
def lock(
    options: ClusterOptions,
    name: str,
    command: tuple[str, ...],
    ttl: float,
    places: int,
    wait_s: float | None,
) -> None:
    """Wait for a lock, run the user's command while holding it, and exit with that command's exit code."""

    async def holding() -> int:
        client, batteries = _open(options)
        async with client:
            try:
                lock = batteries.locks.semaphore(name, places, ttl_s=ttl)
                held = await _acquired(client, f"waiting for {name!r}", lock.acquire(timeout_s=wait_s))
            except NotYet:
                raise Failed(f"{name!r} is held by others") from None
            except ValueError as error:
                raise Failed(str(error)) from error
            except RaftError as error:
                raise Failed(await why_failed(options, error, of_objects=True)) from error
            try:
                async with held:
                    return await _run(command, held)
            except LeaseLost:
                raise Failed(f"the lock {name!r} was lost: the command was stopped") from None

    _exit_with(holding)


@click.command(help=_ELECT)
@_holding
@click.option(
    "--note", metavar="TEXT", help="Text about the winner that others can read. Default: the hostname."
)
@cluster_options(timeout_help=None, has_json=False)
def elect(options: ClusterOptions, name: str, command: tuple[str, ...], ttl: float, note: str | None) -> None:
    """Run the user's command whenever this host wins the election, until that command ends by itself."""

    async def competing() -> int:
        client, batteries = _open(options)
        election = batteries.locks.election(
            name, note=socket.gethostname() if note is None else note, ttl_s=ttl
        )
        async with client:
            while True:
                try:
                    held = await _acquired(client, f"waiting to win {name!r}", election.acquire())
                except ValueError as error:
                    raise Failed(str(error)) from error
                except RaftError as error:
                    raise Failed(await why_failed(options, error, of_objects=True)) from error
                _print(f"won {name!r}, token {held.token}")
                try:
                    async with held:
                        return await _run(command, held)
                except LeaseLost:
                    _print(f"lost {name!r}: the command was stopped")

    _exit_with(competing)


@click.command(help=_ONCE)
@_holding
@click.option(
    "--per",
    "per_s",
    type=Period(),
    metavar="TIME",
    required=True,
    help="The period, such as 15m, 1h, 1d or 1w.",
)
@click.option(
    "--offset", "offset_s", type=Period(), metavar="TIME", default="0s", help="Periods begin this much later."
)
@click.option(
    "--timeout",
    "wait_s",
    type=Seconds(),
    metavar="SECONDS",
    help="Maximum waiting time. Default: one period.",
)
@cluster_options(timeout_help=None, has_json=False)
def once(
    options: ClusterOptions,
    name: str,
    command: tuple[str, ...],
    ttl: float,
    per_s: int,
    offset_s: int,
    wait_s: float | None,
) -> None:
    """Run the user's command unless it has already succeeded on some host in this period."""
    if not 0 < per_s <= PERIOD_MAX_S:
        raise click.BadParameter("a period is between 1s and 366d.", param_hint="'--per'")
    if offset_s >= per_s:
        raise click.BadParameter("it must be shorter than the period.", param_hint="'--offset'")
    code: int | None = None
    # Without a terminal the command is quiet, because cron sends all output by mail.
    is_quiet = not sys.stderr.isatty()

    async def job(explaining: asyncio.Task[None], due: Run) -> None:
        nonlocal code
        explaining.cancel()
        code = await _run(command, due.held, TOTORA_PERIOD=format_period(due.period))
        if code:
            raise _JobFailed

    async def running() -> int:
        client, shared = _open(options)
        each = Once(name, per_s=per_s, locks=shared.locks, records=shared.kv, offset_s=offset_s, ttl_s=ttl)
        async with client:
            explaining = asyncio.create_task(_explain(client, f"waiting for {name!r}", is_quiet=is_quiet))
            try:
                ran = await each.run(partial(job, explaining), timeout_s=wait_s)
            except _JobFailed:
                return code or 1
            except LeaseLost:
                raise Failed(f"the lock of {name!r} was lost: another host may run the command") from None
            except ValueError as error:
                raise Failed(str(error)) from error
            except RaftError as error:
                why = await why_failed(options, error, of_objects=True)
                raise Failed(
                    why if code is None else f"the command succeeded, but may run again: {why}"
                ) from error
            finally:
                explaining.cancel()
        if not ran and not is_quiet:
            _print(f"{name!r} has already succeeded in this period")
        return 0

    _exit_with(running)


@encoded_as("totora.cli.commands.lock:_JobFailed")
class _JobFailed(Exception):
    """The command of `totora once` has ended with another exit code than 0."""


def _open(options: ClusterOptions) -> tuple[Client[Any], Batteries]:
    batteries = Batteries()
    return new_client(options, objects=[batteries]), batteries


async def _acquired(client: Client[Any], waiting: str, acquiring: Coroutine[Any, Any, Held]) -> Held:
    """Wait until `acquiring` has got the lock, and return its result. If that takes long, print the reason."""
    explaining = asyncio.create_task(_explain(client, waiting))
    try:
        return await acquiring
    finally:
        explaining.cancel()


async def _explain(client: Client[Any], waiting: str, *, is_quiet: bool = False) -> None:
    """Print why the command is still waiting, after `SILENT_S`.

    is_quiet: print only a problem of the cluster, and not that others hold the lock.
    """
    await asyncio.sleep(SILENT_S)
    problem = why_unavailable(await client.statuses())
    if problem or not is_quiet:
        _print(f"{waiting}: {problem or 'held by others'}")


def _print(what: str) -> None:
    command = click.get_current_context().command_path
    print(f"{command}: {escape(what)}", file=sys.stderr, flush=True)


async def _run(command: Sequence[str], held: Held, **variables: str) -> int:
    """Run the command and return its exit code as a shell does. If this is cancelled, all processes of the command end first.

    Raises the errors of `run_job`.
    """
    return await run_job(
        command, {**variables, "TOTORA_TOKEN": str(held.token)}, GRACE_S, held.ttl_ns / 1e9 / 10
    )


def _exit_with(what: Callable[[], Coroutine[Any, Any, int]]) -> NoReturn:
    require_posix("supervising a COMMAND")
    # Record the inherited signal settings before `run` installs its handlers.
    inherited()
    raise SystemExit(run(what, "in order"))
