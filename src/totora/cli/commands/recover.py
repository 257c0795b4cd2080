"""`totora recover`: makes a new cluster from the data directory of one surviving node."""

import random
import sys
import time
from pathlib import Path
from typing import Any

import click

from ...config import Settings
from ...offline.rescue import RecoveryReport, inspect, rescue
from ...raft.system.disk import RealDisk
from ..support.exits import Failed
from ..support.options import json_option
from ..support.text import ADD_OTHERS, NEW_NUMBERS, to_json


@click.command()
@click.option(
    "--data",
    "data_dir",
    type=click.Path(path_type=Path),
    metavar="DIRECTORY",
    required=True,
    help="Data directory of the surviving node with the longest log. The node must be stopped.",
)
@click.option("--write", is_flag=True, help="Change the directory. Without this option, nothing is changed.")
@json_option
def recover(data_dir: Path, write: bool, as_json: bool) -> None:
    """If a majority of the nodes is lost for good, with their data, make one surviving node the only member of a new cluster that
    keeps its log. Entries that only the lost nodes had are lost. Without --write, only prints what would be done and what may be
    lost.

    Copy the directory first. Recover one node only: the one whose log ends in the latest term, and of those the one with the
    longest log. Then start it, start the others with --join and empty directories, and add them. With totora etcd, add
    each with etcdctl member add, and then start it with --initial-cluster-state existing.

    --json: an object with written, node, cluster_id, others, term, last_index, last_term, commit_index and quarantine.
    """
    if not data_dir.is_dir():
        raise Failed(f"{data_dir} is not a directory")
    disk, rng = RealDisk(str(data_dir)), random.SystemRandom()
    if write:
        report = rescue(disk, rng, Settings().segment_bytes, time.time_ns())
    else:
        report = inspect(disk, rng)
    if report.quarantine is not None:
        print(
            f"warning: node {report.node_id} is quarantined, because it differs from a majority: {report.quarantine}. "
            "The new cluster would get that wrong state, and may stay quarantined: prefer another node, or a backup",
            file=sys.stderr,
        )
    if as_json:
        print(to_json(_as_json(report, write)))
        return
    for line in _lines(report):
        print(line)
    print(NEW_NUMBERS)
    if write:
        print(f"done: start node {report.node_id}; {ADD_OTHERS}")
    else:
        print("nothing was changed: give --write to do it", file=sys.stderr)


def _as_json(report: RecoveryReport, written: bool) -> dict[str, Any]:
    cluster_id = report.cluster_id
    return {
        "written": written,
        "node": report.node_id,
        "cluster_id": None if cluster_id is None else cluster_id.hex(),
        "others": report.others,
        "term": report.term,
        "last_index": report.last_index,
        "last_term": report.last_term,
        "commit_index": report.commit_index,
        "quarantine": report.quarantine,
    }


def _lines(report: RecoveryReport) -> list[str]:
    node, last, known = report.node_id, report.last_index, report.commit_index
    others = ", ".join(map(str, report.others))
    lines = [
        f"node {node} becomes the only member of a new cluster"
        + (
            f"; node{'s' if len(report.others) > 1 else ''} {others} can join it only with an empty directory"
            if others
            else ""
        ),
        f"its log ends at {last:,} of term {report.last_term}, known to be committed up to {known:,}",
    ]
    if last > known:
        uncertain = f"entry {last:,}" if last == known + 1 else f"entries {known + 1:,} to {last:,}"
        lines.append(f"{uncertain} may not have been committed, and will be now")
    if others:
        lines.append(
            f"acknowledged entries after {last:,} are lost: if the log of another surviving node ends in a later term "
            f"than {report.last_term}, or in the same term at a higher index, recover that node instead"
        )
    return lines
