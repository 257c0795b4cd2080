"""`totora status`: prints the state of each node, and problems of the cluster."""

import asyncio
import shutil
import sys
import textwrap
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

import click
import msgspec

from ...errors import RaftError
from ...facade.client import Client
from ...raft.client.diagnosis import (
    Statuses,
    describe_additions,
    describe_calls,
    describe_margins,
    describe_release,
    describe_replaced,
    describe_uncompared,
    describe_usage,
    diagnose,
    leader_of,
    spare_voters,
    summarize,
    why_unreachable,
)
from ...raft.system.expiry import expiring_in
from ...reasons import Explanation
from ...types import Address, NodeId, NodeStatus, format_address
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.options import INDEX
from ..support.running import ask
from ..support.stopping import why_not_stop
from ..support.text import escape, is_colorful, table, to_json, with_values

COLUMNS: Final = (
    "node",
    "address",
    "role",
    "version",
    "term",
    "last",
    "commit",
    "applied",
    "snapshot",
    "first",
)
OPTIONAL_COLUMNS: Final = ("address", "applied", "first", "snapshot", "last")
"""Columns that are left out, in this order, if the terminal is too narrow."""

STYLES: Final[Mapping[str, str]] = {
    "leader": "1;32",
    "candidate": "33",
    "pre-candidate": "33",
    "unreachable": "31",
}

ASK_AGAIN_S: Final = 0.2


@click.command()
@click.option("--explain", is_flag=True, help="Describe the cluster and its problems in sentences.")
@click.option("--check", is_flag=True, help="Exit with 1 if the status names a problem.")
@click.option(
    "--can-stop",
    "stopping",
    type=INDEX,
    metavar="ID",
    help="Check only that the other voters can carry the cluster without this node, and exit with 1 otherwise. "
    "They get the time of --timeout to catch up.",
)
@cluster_options(2.0, "Timeout for the answer of each node.")
def status(options: ClusterOptions, explain: bool, check: bool, stopping: NodeId | None) -> None:
    """Print the role, term, and last, commit and applied index of each node, and below them the problems of the cluster, for
    example why it has no leader. If there are snapshots, also the last entry in the newest one and the first entry that is kept.
    With a hold or after an upgrade, also the version of each node, the one in force, and whether going back is possible.
    It also says how many more failures the cluster survives, how far back the history for --at reaches, and which clients and
    commands keep the leader busy. With SQLite, it names the holder of the write lock, and its ID for `totora terminate`.

    Without --check, it fails only if no node answers.

    --json: an object for each node, with id, address and either error or role, term, leader, last_index, commit_index,
    applied_index, durable_index, cluster_id, store_id, incarnation, volatile, peers, why, slow, member, upgrade, diverged,
    stuck, waiting_calls, abandoned_threads, release, lacks, faults, program_problem, program_is_slow, stopping,
    oldest_taken_job_s, open_transaction_s, busiest_clients, busiest_commands, paused_timers, possible_copies, lost_changes,
    unacknowledged, first_index (the first entry that is kept) and snapshot_index (the last entry in the newest snapshot; 0: there
    is none), history_index, history_time_s, has_foreign_values, download, lock_holder, waiting_writers, uncompared, and
    spare_voters (the failures that the cluster survives).
    With --explain one object with sentences.
    """
    if stopping is not None:
        if explain or check or options.as_json:
            raise click.UsageError(
                "--can-stop answers with its exit code: omit --explain, --check and --json"
            )
        _check_stop(options, stopping)
        return
    nodes, as_json = options.nodes, options.as_json
    found: Statuses = ask(options, lambda client: client.statuses(timeout_s=options.timeout_s))
    if explain:
        problems = _sentences(found, nodes)
        leader = leader_of(found)
        lines = problems if leader is None else [summarize(leader), *problems]
        print(to_json({"sentences": lines}) if as_json else "\n".join(map(escape, lines)))
    elif as_json:
        for id, status in found.items():
            print(_as_json(id, nodes[id], status, spare_voters(found)))
    else:
        colorful = is_colorful(sys.stdout)
        width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
        for line in report(found, nodes, width=width, colorful=colorful):
            print(line)
    if all(isinstance(status, RaftError) for status in found.values()):
        raise Failed("no node answers")
    if check and (problems := [*diagnose(found, nodes), *_own_problems(options)]):
        raise Failed(problems[0] if len(problems) == 1 else f"{len(problems)} problems, first: {problems[0]}")


def _own_problems(options: ClusterOptions) -> list[str]:
    """Return a sentence for each expiring certificate of this command itself, which no node would report."""
    contexts = options.security.contexts()
    return [] if contexts is None else expiring_in(contexts[1])


def _check_stop(options: ClusterOptions, id: NodeId) -> None:
    """Carry out --can-stop: print that the node can be stopped, or raise Failed if the cluster needs it."""
    why = ask(options, lambda client: _why_not_stop(client, id, options.timeout_s))
    if why is not None:
        raise Failed(with_values(f"do not stop node {id}: {why.text}", reason=why.reason or "other"))
    print(f"node {id} can be stopped")


async def _why_not_stop(client: Client[Any], id: NodeId, timeout_s: float) -> Explanation | None:
    """Wait until the cluster can do without node `id`, and return None. At the timeout, return why it cannot.

    Followers are always a little behind a busy leader. So they only need to reach what was committed when the nodes
    first answered.
    """
    found: Statuses = await client.statuses(timeout_s=timeout_s)
    commit_index = max(
        (each.commit_index for each in found.values() if isinstance(each, NodeStatus)), default=0
    )
    deadline_s = time.monotonic() + timeout_s
    while (why := why_not_stop(id, found, commit_index)) is not None and time.monotonic() < deadline_s:
        await asyncio.sleep(ASK_AGAIN_S)
        found = await client.statuses(timeout_s=timeout_s)
    return why


def _sentences(found: Statuses, nodes: Mapping[NodeId, Address]) -> list[str]:
    return [
        *describe_margins(found),
        *describe_release(found),
        *describe_additions(found),
        *describe_replaced(found),
        *describe_uncompared(found),
        *diagnose(found, nodes),
        *describe_calls(found),
        *describe_usage(found),
    ]


def _as_json(id: NodeId, address: Address, status: NodeStatus | RaftError, spare: int | None) -> str:
    fields = (
        {"error": why_unreachable(status)}
        if isinstance(status, RaftError)
        else msgspec.to_builtins(status) | {"spare_voters": spare}
    )
    return to_json({"id": id, "address": format_address(address), **fields})


def report(
    found: Statuses, nodes: Mapping[NodeId, Address], *, width: int | None, colorful: bool
) -> list[str]:
    """Return a table of the nodes, and the problems below it.

    width: the width of the terminal, or None if the output is not a terminal.
    """
    rows = [_row(id, nodes[id], status) | {"version": _version(id, found)} for id, status in found.items()]
    columns = _fitting_columns(rows, width, has_versions=bool(describe_release(found)))
    lines = table(
        columns,
        [[row[name] for name in columns] for row in rows],
        [STYLES.get(row["role"], "") for row in rows],
        right=COLUMNS[3:],
        colorful=colorful,
    )
    problems = _sentences(found, nodes)
    if problems:
        lines.append("")
    for problem in map(escape, problems):
        lines += (
            [problem] if width is None else textwrap.wrap(problem, max(width, 20), subsequent_indent="  ")
        )
    return lines


def _row(id: NodeId, address: Address, status: NodeStatus | RaftError) -> dict[str, str]:
    row = {"node": str(id), "address": escape(format_address(address))}
    if isinstance(status, RaftError):
        return row | {"role": "unreachable"} | dict.fromkeys(COLUMNS[3:], "")
    numbers = (
        status.term,
        status.last_index,
        status.commit_index,
        status.applied_index,
        status.snapshot_index,
        status.first_index,
    )
    # A node that does not vote is always a follower, so the table shows its membership, such as "learner", instead.
    role = status.role if status.member in ("voter", "leaving") else status.member or "no member"
    return row | {"role": role} | dict(zip(COLUMNS[4:], (f"{n:,}" for n in numbers), strict=True))


def _version(id: NodeId, found: Statuses) -> str:
    """Return the version of the program of a node. If it has not answered, its peers may know that."""
    status = found[id]
    if isinstance(status, NodeStatus) and status.upgrade is not None:
        return str(status.upgrade.version or "")
    peers = (peer for each in found.values() if isinstance(each, NodeStatus) for peer in each.peers)
    return str(max((peer.version for peer in peers if peer.id == id), default=0) or "")


def _fitting_columns(
    rows: Sequence[Mapping[str, str]], width: int | None, *, has_versions: bool
) -> list[str]:
    columns: list[str] = [name for name in COLUMNS if has_versions or name != "version"]
    if not any(row["snapshot"].strip("0") for row in rows):
        # The last two columns describe snapshots, and are left out if no node has one.
        del columns[-2:]
    for optional in filter(columns.__contains__, OPTIONAL_COLUMNS):
        needed = sum(2 + max(len(name), *(len(row[name]) for row in rows)) for name in columns) - 2
        if width is None or needed <= width:
            break
        columns.remove(optional)
    return columns
