"""`totora lock` and `totora elect`: run a command while holding a lock, or while winning an election."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final, TypeVar

import click

from ...aio.client import Client
from ...aio.remote.diagnosis import why_unavailable
from ...errors import LeaseLost, NotYet, RaftError
from ...objects.batteries import Batteries
from ...objects.holding import Held
from ..support.children import supervised
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.options import Seconds
from ..support.running import new_client, run, why_failed
from ..support.text import escape

__all__ = ["elect", "lock"]

F = TypeVar("F", bound=Callable[..., Any])

SILENT_S: Final = 3.0
"""After this time, the command prints what it is waiting for."""

GRACE_S: Final = 5.0
"""Time between SIGTERM and SIGKILL for the command. If the lock was lost, it is a tenth of the lease, because others can get
the lock a fifth of the lease later."""

_LOCK: Final = """Wait for the lock NAME, run COMMAND while holding it, and exit with the exit code of COMMAND.

\b
totora lock nightly -- ./report.sh --full

COMMAND and all processes that it started are stopped if the lock is lost, because the cluster was unreachable for the time
--ttl, and if this command is stopped or killed.

The variable TOTORA_TOKEN contains a fencing token, a number that is higher for each new holder. Systems that COMMAND writes
to can use it to reject writes of former holders.
"""


_ELECT: Final = """Run this on several hosts: COMMAND runs on one of them, and on another one if that host fails.

\b
totora elect scheduler -- ./scheduler.py

A host that loses the election's lease stops COMMAND and all processes that it started, and takes part in the next election.
When COMMAND ends, this command ends with its exit code. TOTORA_TOKEN: see totora lock.
"""


def _holding(command: F) -> F:
    """Add the arguments and options that both commands have."""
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
    """See `_LOCK`."""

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

    raise SystemExit(run(holding, "in order"))


@click.command(help=_ELECT)
@_holding
@click.option(
    "--note", metavar="TEXT", help="Text about the winner that others can read. Default: the hostname."
)
@cluster_options(timeout_help=None, has_json=False)
def elect(options: ClusterOptions, name: str, command: tuple[str, ...], ttl: float, note: str | None) -> None:
    """See `_ELECT`."""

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

    raise SystemExit(run(competing, "in order"))


def _open(options: ClusterOptions) -> tuple[Client[Any], Batteries]:
    batteries = Batteries()
    return new_client(options, objects=[batteries]), batteries


async def _acquired(client: Client[Any], waiting: str, acquiring: Coroutine[Any, Any, Held]) -> Held:
    """The result of `acquiring`. If that takes long, print the reason."""

    async def explain() -> None:
        await asyncio.sleep(SILENT_S)
        problem = why_unavailable(await client.statuses())
        _print(f"{waiting}: {problem or 'held by others'}")

    explaining = asyncio.create_task(explain())
    try:
        return await acquiring
    finally:
        explaining.cancel()


def _print(what: str) -> None:
    command = click.get_current_context().command_path
    print(f"{command}: {escape(what)}", file=sys.stderr, flush=True)


async def _run(command: Sequence[str], held: Held) -> int:
    """Run the command and return its exit code as a shell does. If this is cancelled, all processes of the command end first.

    Raises Failed.
    """
    lost_grace_s = held.ttl_ns / 1e9 / 10
    environ = {**os.environ, "TOTORA_TOKEN": str(held.token)}
    async with supervised(command, environ, lost_grace_s, keep_orphans=True) as child:
        try:
            return await child.wait()
        finally:
            child.stop(GRACE_S if held.is_held else lost_grace_s)
