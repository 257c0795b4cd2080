"""`totora verify`: reads the data directory of a stopped node."""

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click

from ...errors import StorageError
from ...offline.frozen import Frozen, frozen
from ...raft.storage.segment import number_of
from ...raft.system.disk import RealDisk
from ...raft.system.machine_directory import MACHINE_DIRECTORY
from ..support.exits import Failed
from ..support.options import json_option
from ..support.text import count, escape, to_json
lazy from ...sqlite.running.damage import damage_of_stopped

SOUND: Final = "nothing is missing, all checksums match"


@click.command()
@click.option(
    "--data",
    "data_dir",
    type=click.Path(path_type=Path),
    metavar="DIRECTORY",
    required=True,
    help="Data directory of a stopped node.",
)
@json_option
def verify(data_dir: Path, as_json: bool) -> None:
    """Read the whole data directory of a stopped node, and print its owner and content. Nothing is changed.

    Fails if anything is damaged, and prints the first damage of each file with its offset, and what to do.

    --json: an object with sound, damages and, unless the end of the log is damaged, node, cluster_id, store_id, incarnation,
    term, voted_for, first_index, last_index, commit_index, voters, segments and snapshot_index.
    """
    disk = _disk(data_dir)
    try:
        with frozen(disk, random.SystemRandom()) as found:
            account = _summary(found, data_dir)
            damages = [str(damage) for damage in (*found.damages(), *_sqlite_damages(data_dir))]
    except StorageError as error:
        # The directory cannot be opened, for example because a segment is missing, so only this damage is reported.
        account, damages = {}, [str(error)]
    if as_json:
        print(to_json({"sound": not damages, "damages": damages, **account}))
    else:
        for line in (*_lines(account), *(map(escape, damages) if damages else (SOUND,))):
            print(line)
    if damages:
        raise Failed(f"{data_dir} is damaged, see above")


def _sqlite_damages(data_dir: Path) -> Iterator[StorageError]:
    if not (file := data_dir / MACHINE_DIRECTORY / "state.sqlite").is_file():
        return
    if (damage := damage_of_stopped(file)) is not None:
        yield StorageError(str(file), None, damage)


def _disk(data_dir: Path) -> RealDisk:
    if not data_dir.is_dir():
        raise Failed(f"{data_dir} is not a directory")
    return RealDisk(str(data_dir), read_only=True)


def _summary(found: Frozen, data_dir: Path) -> dict[str, Any]:
    identity, recovered = found.identity, found.recovered
    cluster_id = recovered.summary.cluster_id
    segments = [path for path in data_dir.iterdir() if number_of(path.name) is not None]
    return {
        "node": identity.node_id,
        "cluster_id": None if cluster_id is None else cluster_id.hex(),
        "store_id": identity.store_id,
        "incarnation": identity.incarnation,
        "term": recovered.hard_state.current_term,
        "voted_for": recovered.hard_state.voted_for,
        "first_index": recovered.base_index + 1,
        "last_index": recovered.last_index,
        "commit_index": recovered.commit_index,
        "voters": sorted(recovered.summary.configuration.voters),
        "segments": len(segments),
        "snapshot_index": 0 if recovered.snapshot is None else recovered.snapshot.last_included_index,
    }


def _lines(account: dict[str, Any]) -> list[str]:
    if not account:
        return []
    vote = "no vote" if account["voted_for"] is None else f"a vote for node {account['voted_for']}"
    cluster = "no cluster yet" if account["cluster_id"] is None else f"cluster {account['cluster_id']}"
    started = count(account["incarnation"], "time")
    segments = count(account["segments"], "segment")
    snapshot = f"; a snapshot up to {account['snapshot_index']:,}" if account["snapshot_index"] else ""
    span = f"entries {account['first_index']:,} to {account['last_index']:,}"
    if account["last_index"] < account["first_index"]:
        span = (
            "no entries yet" if not account["last_index"] else f"no entries after {account['last_index']:,}"
        )
    voters = ", ".join(map(str, account["voters"])) or "not known yet"
    return [
        f"node {account['node']} of {cluster}, store {account['store_id']}, started {started}",
        f"term {account['term']}, {vote}; voters {voters}",
        f"{span}, known to be committed up to {account['commit_index']:,}, in {segments}{snapshot}",
    ]
