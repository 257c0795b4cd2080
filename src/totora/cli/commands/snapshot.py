"""`totora snapshot`: makes nodes take a snapshot and compact their logs."""

from typing import Any

import click
import msgspec

from ...errors import RaftError
from ...facade.client import Client
from ...raft.client.diagnosis import format_nodes, why_unreachable
from ...types import Address, NodeId, SnapshotStatus, format_address
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.options import INDEX
from ..support.running import ask
from ..support.text import count, escape, to_json


@click.command()
@click.option("--id", "node_id", type=INDEX, metavar="N", help="Only on this node. Default: on every node.")
@cluster_options(60.0, "Timeout for each snapshot.")
def snapshot(options: ClusterOptions, node_id: NodeId | None) -> None:
    """Take snapshots of the state machines now, on one node after the other, and compact the logs. Nodes take them automatically
    when the log has grown by snapshot_bytes; use this command to choose the time yourself.

    For each node, prints the last entry in the snapshot, its size, and the first entry that the log still has, which is the one
    after the previous snapshot. Fails if a node takes no snapshot. Nodes without a state machine (totora node) have none: there,
    --snapshot-bytes limits the log.

    --json: an object for each node, with id, address and either error or index, term, size_bytes and first_index.
    """
    options.require_listed(node_id)
    failed: list[NodeId] = []

    async def taking(client: Client[Any]) -> None:
        for id in options.nodes if node_id is None else (node_id,):
            outcome: SnapshotStatus | RaftError
            try:
                outcome = await client.snapshot(id)
            except RaftError as error:
                failed.append(id)
                outcome = error
            print(_line(id, options.nodes[id], outcome, options.as_json), flush=True)

    ask(options, taking)
    if failed:
        raise Failed(f"{format_nodes(failed)} took no snapshot, for the reason above")


def _line(id: NodeId, address: Address, outcome: SnapshotStatus | RaftError, as_json: bool) -> str:
    if as_json:
        fields = (
            {"error": why_unreachable(outcome)}
            if isinstance(outcome, RaftError)
            else msgspec.to_builtins(outcome)
        )
        return to_json({"id": id, "address": format_address(address), **fields})
    if isinstance(outcome, RaftError):
        return f"node {id}: {escape(why_unreachable(outcome))}"
    size = count(outcome.size_bytes, "byte")
    return f"node {id}: snapshot of {size} up to entry {outcome.index:,}; the log starts at entry {outcome.first_index:,}"
