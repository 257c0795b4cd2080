"""Gets one consistent state of a running cluster: a backup in a temporary file."""

from __future__ import annotations

import signal
import sys
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from ...errors import Unavailable
from ...raft.client.backup import Unconfirmed, back_up
from ...raft.client.diagnosis import by_history
from ...raft.storage.backup import BackupWriter
from ...raft.storage.backup_format import Details
from ...raft.system.disk import RealDisk
from ...raft.system.files import temporary_directory
from ...raft.system.real import real_ports
from ...raft.wire.client import Agreement
from ...types import NodeId
from .cluster_options import ClusterOptions
from .exits import Failed
from .running import new_client, run, why_failed


@contextmanager
def copy_of_cluster(options: ClusterOptions, *, history: bool = False) -> Generator[Path]:
    """A backup with every entry that was acknowledged before this call. Only this user can read it.

    history: see `BeginBackup`. Raises UsageError, Failed, RaftError, OSError.
    """
    options.require_nodes()

    async def copy(folder: str) -> None:
        ports = real_ports(None, options.security.contexts())
        begin = partial(BackupWriter, RealDisk(folder), "cluster.backup")
        try:
            addresses = [options.nodes[id] for id in await nodes_to_copy(options, history=history)]
            copied = await back_up(
                addresses, ports, begin, options.timeout_s, history=history, needs=Agreement.HALTED
            )
            warn_about(copied.details)
        except Unconfirmed as error:
            raise no_agreement(error) from error
        except Unavailable as error:
            raise Failed(await why_failed(options, error)) from error

    with temporary_directory("totora-copy-") as folder:
        run(partial(copy, folder), "in order")
        with exiting_on_sigterm():
            yield Path(folder, "cluster.backup")


def warn_about(details: Details) -> None:
    if details.warning:
        print(f"warning: {details.warning}", file=sys.stderr)


def no_agreement(error: Unconfirmed) -> Failed:
    return Failed(
        f"no two members are known to have the same data, so nothing was copied: {error.why}. "
        "To copy the data of one node anyway, give `totora backup` the option --id"
    )


async def nodes_to_copy(options: ClusterOptions, *, history: bool) -> list[NodeId]:
    """The nodes in the order in which a backup tries them. A member that has joined lately has a short history."""
    if not history:
        return list(options.nodes)
    async with new_client(options) as client:
        return list(by_history(await client.statuses()) | options.nodes)


@contextmanager
def exiting_on_sigterm() -> Generator[None]:
    """By default the signal ends the process at once, which would leave a copy of all data behind."""

    def interrupt(number: int, frame: object) -> None:
        raise SystemExit(128 + number)  # A replay would take an Exception for that of a command.

    before = signal.signal(signal.SIGTERM, interrupt)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
