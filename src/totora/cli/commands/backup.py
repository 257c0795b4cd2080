"""`totora backup` copies everything that a cluster has committed to a file; `totora restore` makes a new cluster from it."""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import click

from ...aio.remote.backup import back_up
from ...aio.system.disk import RealDisk
from ...aio.system.real import real_ports
from ...config import Settings
from ...errors import Unavailable
from ...storage.backup import Backup, BackupContents, BackupWriter, Details, open_backup
from ...storage.identity import LOCK
from ...storage.restoring import plan
from ...storage.restoring import restore as restore_data
from ...types import Address, NodeId, NodeStatus, format_address
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.options import INDEX, json_option, parse_address
from ..support.running import new_client, run, why_failed
from ..support.text import NEW_NUMBERS, count, to_json

__all__ = ["backup", "restore"]

_SALVAGED: Final = (
    "warning: the data directory of node {} was deleted. The backup lacks writes that other members have acknowledged since: "
    "if one of them still has its directory, use that"
)


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "--id", "node_id", type=INDEX, metavar="N", help="Copy from this node. Default: any node that answers."
)
@click.option("--force", is_flag=True, help="Replace FILE if it exists, once the new backup is complete.")
@click.option("--verify", is_flag=True, help="Check FILE and print its content, without a cluster.")
@cluster_options(30.0, nodes_required=False)
def backup(options: ClusterOptions, file: Path, node_id: NodeId | None, force: bool, verify: bool) -> None:
    """Copy everything that the cluster has committed to FILE, while it runs: the newest snapshot of a node and the log after
    it, or the whole log. Any member will do. The backup contains every entry that was acknowledged before the command started.

    FILE appears when the backup is complete, on disk, and has been read back and checked. Until then its name ends in .part. Use
    totora restore to make a new cluster from it.

    If no member can confirm that, a new FILE is copied from a running node whose data directory was deleted, with a warning.

    --json: an object with file, node, cluster_id, made_at (seconds since 1970), index and term of the last entry,
    snapshot_index, first_index, entries, batches and size_bytes.
    """
    if verify:
        if force or node_id is not None:
            raise click.UsageError("--verify only reads FILE: leave out --force and --id")
        with _opened(file) as found:
            _print(file, found.verify(), options.as_json)
        return
    options.require_nodes()
    options.require_listed(node_id)
    disk = _folder(file)

    def begin(details: Details) -> BackupWriter:
        return BackupWriter(disk, file.name, details, replace=force)

    async def copy_from(ids: list[NodeId], *, salvage: bool = False) -> BackupContents:
        ports = real_ports(None, options.security.contexts())
        return await back_up(
            [options.nodes[id] for id in ids], ports, begin, options.timeout_s, salvage=salvage
        )

    async def copying() -> BackupContents:
        ids = list(options.nodes) if node_id is None else [node_id]
        try:
            return await copy_from(ids)
        except Unavailable as error:
            # A backup that may lack writes never replaces another one.
            if is_new and (deleted := await _without_directory(options, ids)):
                account = await copy_from(deleted, salvage=True)
                print(_SALVAGED.format(account.details.node_id), file=sys.stderr)
                return account
            raise Failed(await why_failed(options, error)) from error

    if file.is_dir():
        raise Failed(f"{file} is a directory: give the name of a file in it")
    is_new = not file.exists()
    if not force and not is_new:
        raise Failed(f"{file} exists: give --force to replace it")
    _print(file, run(copying, "in order"), options.as_json)


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "--data",
    type=click.Path(path_type=Path),
    metavar="DIRECTORY",
    required=True,
    help="New data directory. It must be empty or not exist.",
)
@click.option(
    "--id", "node_id", type=INDEX, metavar="N", required=True, help="ID of the first node of the new cluster."
)
@click.option(
    "--address",
    metavar="HOST:PORT",
    callback=lambda context, option, text: None if text is None else parse_address(text),
    help="Address of that node. Default: the address of the member that had this ID.",
)
@click.option("--write", is_flag=True, help="Write the directory. Without this option, nothing is changed.")
@json_option
def restore(
    file: Path, data: Path, node_id: NodeId, address: Address | None, write: bool, as_json: bool
) -> None:
    """Make a new cluster from the backup FILE. It has one node, with everything that FILE contains. FILE is checked first.
    Without --write, only prints what would be done.

    Then start this node, start the others with --join and empty directories, and add them. The new cluster has an ID of its own,
    and never mixes with the old one, even if that is still running.

    --json: an object with written, data, id, address, and the fields that totora backup prints.
    """
    with _opened(file) as found:
        if data.exists() and (not data.is_dir() or any(path.name != LOCK for path in data.iterdir())):
            raise Failed(f"{data} is not empty: give another directory")
        planned = plan(found, node_id, address)
        if write:
            disk = RealDisk(str(data))
            restore_data(
                found, planned, disk, random.SystemRandom(), Settings().segment_bytes, time.time_ns()
            )
    where = format_address(planned.address)
    if as_json:
        begun = {"written": write, "data": str(data), "id": node_id, "address": where}
        print(to_json(begun | _as_json(file, planned.account)))
        return
    for line in _lines(file, planned.account):
        print(line)
    print(f"node {node_id} at {where} becomes the only member of a new cluster with all of it, in {data}")
    print(NEW_NUMBERS)
    if write:
        print(f"done: start node {node_id}; start the others with --join and empty directories, and add them")
    else:
        print("nothing was changed: give --write to do it", file=sys.stderr)


async def _without_directory(options: ClusterOptions, ids: list[NodeId]) -> list[NodeId]:
    """Those of the nodes whose directory was deleted. The one with the most committed entries comes first."""
    async with new_client(options) as client:
        found = await client.statuses()
    statuses = [each for each in map(found.get, ids) if isinstance(each, NodeStatus) and each.directory_lost]
    return [each.id for each in sorted(statuses, key=lambda each: -each.commit_index)]


def _folder(file: Path) -> RealDisk:
    if not file.parent.is_dir():
        raise Failed(f"{file.parent} is not a directory")
    return RealDisk(str(file.parent))


@contextmanager
def _opened(file: Path) -> Generator[Backup]:
    if not file.is_file():
        raise Failed(f"{file} is not a file")
    with open_backup(RealDisk(str(file.parent), read_only=True), file.name) as backup:
        yield backup


def _print(file: Path, account: BackupContents, as_json: bool) -> None:
    if as_json:
        print(to_json(_as_json(file, account)))
    else:
        for line in _lines(file, account):
            print(line)


def _as_json(file: Path, account: BackupContents) -> dict[str, Any]:
    details = account.details
    return {
        "file": str(file),
        "node": details.node_id,
        "cluster_id": details.cluster_id.hex(),
        "made_at": round(details.made_ns / 1e9, 3),
        "index": details.index,
        "term": details.term,
        "snapshot_index": 0 if details.snapshot is None else details.snapshot.last_included_index,
        "first_index": details.first_index,
        "entries": account.entries,
        "batches": account.batches,
        "size_bytes": account.size_bytes,
    }


def _lines(file: Path, account: BackupContents) -> list[str]:
    details, snapshot = account.details, account.details.snapshot
    made = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(details.made_ns / 1e9))
    entries = count(account.entries, "entry", "entries")
    if snapshot is None:
        held = f"{entries} from the first on"
    else:
        size = count(snapshot.size_bytes, "byte")
        held = f"a snapshot of {size} up to entry {snapshot.last_included_index:,}, and {entries} after it"
    return [
        f"{file} contains everything committed up to entry {details.index:,} of term {details.term:,}",
        f"in cluster {details.cluster_id.hex()}, copied from node {details.node_id} at {made} UTC",
        f"{held}: {count(account.size_bytes, 'byte')}, all checksums match",
    ]
