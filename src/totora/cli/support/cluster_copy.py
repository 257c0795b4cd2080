"""Copies a running cluster to a backup, which may be a temporary file."""

import signal
import sys
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from ...errors import Unavailable
from ...offline.backup import BackupWriter
from ...offline.backup_format import BackupContents, Details
from ...offline.download import Unconfirmed, back_up
from ...raft.client.diagnosis import by_history
from ...raft.system.disk import RealDisk
from ...raft.system.files import temporary_directory
from ...raft.system.rate_limit import RateLimiter
from ...raft.system.real import real_ports
from ...raft.wire.client import Agreement
from ...types import Address, NodeId, NodeStatus, format_address
from .cluster_options import ClusterOptions
from .exits import Failed
from .progress import Progress, mebibytes
from .running import explaining_wait, new_client, run, why_failed

PROGRESS_EVERY_NS: Final = 5_000_000_000
"""How often the command says that a node is still saving its state."""

_SALVAGED: Final = (
    "warning: the data directory of node {} was deleted. The backup lacks writes that other members have acknowledged since: "
    "if one of them still has its directory, use that"
)
_CUT_OFF: Final = "warning: node {} reaches no majority, so the backup may lack acknowledged writes"
_NOT_REPLACED: Final = (
    "Such a copy may lack writes, so only `totora backup` makes it: name a new FILE for it, or give --id"
)


@contextmanager
def copy_of_cluster(options: ClusterOptions, *, history: bool = False) -> Generator[Path]:
    """Yield the path of a temporary backup with every entry that was acknowledged before this call.

    Only this user can read the file.

    history: begin with the earliest state that a node keeps, instead of its newest snapshot.

    Raises UsageError, Failed, RaftError, OSError.
    """
    options.require_nodes()
    with temporary_directory("totora-copy-") as folder:
        begin = partial(BackupWriter, RealDisk(folder), "cluster.backup")
        warn_about(run(partial(copy_cluster, options, begin, history=history), "in order").details)
        with exiting_on_sigterm():
            yield Path(folder, "cluster.backup")


async def copy_cluster(
    options: ClusterOptions,
    begin: Callable[[Details], BackupWriter],
    node_id: NodeId | None = None,
    *,
    history: bool,
    may_salvage: bool = False,
) -> BackupContents:
    """Back up a running cluster. The data is what a majority confirms, or else what node `node_id` knows.

    may_salvage: if the cluster is unavailable, copy from a running node whose data directory was deleted, even without
        `node_id`.
    """
    ids = await _nodes_to_copy(options, history=history) if node_id is None else [node_id]
    report = _new_progress_report()
    writer: BackupWriter | None = None

    def new_writer(details: Details) -> BackupWriter:
        nonlocal writer
        writer = begin(details)
        return writer

    def copied() -> str:
        return "" if writer is None else mebibytes(writer.size_bytes)

    async def copy_from(ids: list[NodeId], *, salvage: bool = False) -> BackupContents:
        with Progress().on_terminal("copying the data", copied):
            return await back_up(
                [options.nodes[id] for id in ids],
                real_ports(None, options.security.contexts()),
                new_writer,
                options.timeout_s,
                salvage=salvage,
                history=history,
                needs=Agreement.OUTVOTED if salvage or node_id is not None else Agreement.HALTED,
                on_progress=report,
            )

    try:
        with explaining_wait(options):
            return await copy_from(ids)
    except Unconfirmed as error:
        raise Failed(
            f"no two members are known to have the same data, so nothing was copied: {error.why}. "
            "To copy the data of one node anyway, give `totora backup` the option --id"
        ) from error
    except Unavailable as error:
        if deleted := await _without_directory(options, ids):
            if node_id is None and not may_salvage:
                raise Failed(f"{await why_failed(options, error)}. {_NOT_REPLACED}") from error
            account = await copy_from(deleted, salvage=True)
            print(_SALVAGED.format(account.details.node_id), file=sys.stderr)
            return account
        if node_id is not None:
            # If this second attempt fails too, the first error is reported, because it says more.
            with suppress(Unavailable):
                account = await copy_from(ids, salvage=True)
                print(_CUT_OFF.format(node_id), file=sys.stderr)
                return account
        raise Failed(await why_failed(options, error)) from error


def _new_progress_report() -> Callable[[Address], None]:
    began_ns, limiter = time.monotonic_ns(), RateLimiter(PROGRESS_EVERY_NS)

    def report(address: Address) -> None:
        waited_ns = time.monotonic_ns() - began_ns
        if waited_ns >= PROGRESS_EVERY_NS and limiter.allows(address, waited_ns):
            print(f"{format_address(address)} is saving its state ({waited_ns / 1e9:.0f} s)", file=sys.stderr)

    return report


async def _without_directory(options: ClusterOptions, ids: list[NodeId]) -> list[NodeId]:
    """Return the nodes among `ids` whose data directory was deleted, but which still run.

    The node with the most committed entries comes first, and nodes in quarantine come last.
    """
    async with new_client(options) as client:
        found = await client.statuses()
    statuses = [each for each in map(found.get, ids) if isinstance(each, NodeStatus) and each.directory_lost]
    return [each.id for each in sorted(statuses, key=lambda each: (each.quarantined, -each.commit_index))]


def warn_about(details: Details) -> None:
    if details.warning:
        print(f"warning: {details.warning}", file=sys.stderr)


async def _nodes_to_copy(options: ClusterOptions, *, history: bool) -> list[NodeId]:
    """Return the nodes in the order in which a backup tries them.

    With `history`, the longest history comes first, because a member that has joined lately has only a short one.
    """
    if not history:
        return list(options.nodes)
    async with new_client(options) as client:
        return list(by_history(await client.statuses()) | options.nodes)


@contextmanager
def exiting_on_sigterm() -> Generator[None]:
    """Turn SIGTERM into SystemExit within the block, so that temporary files are removed.

    By default the signal ends the process at once, which would leave a copy of all data behind.
    """

    def interrupt(number: int, frame: object) -> None:
        # A replay of the log would mistake an ordinary Exception for the error of the command that it is executing.
        raise SystemExit(128 + number)

    before = signal.signal(signal.SIGTERM, interrupt)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
