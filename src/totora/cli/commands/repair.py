"""`totora repair`: replaces the state of a node with that of another member."""

from __future__ import annotations

from typing import Any

import click
import msgspec

from ...raft.client.client import Client
from ...types import NodeId
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.options import INDEX
from ..support.running import ask
from ..support.text import escape, to_json


@click.command()
@click.option(
    "--id", "node_id", type=INDEX, metavar="N", required=True, help="The node whose state is replaced."
)
@click.option(
    "--from",
    "source",
    type=INDEX,
    metavar="N",
    help="The member that supplies it. Default: one of the majority.",
)
@cluster_options(600.0, "How long to wait. The repair continues after that.")
def repair(options: ClusterOptions, node_id: NodeId, source: NodeId | None) -> None:
    """Replace the state of a running node with that of another member. Its log stays, and a copy of its former state is
    kept in its data directory. Without --from, this only works on a node that differs from a majority, and only while that
    majority agrees.

    --json: an object with id, source, index and copy.
    """
    options.require_listed(node_id)

    async def repairing(client: Client[Any]) -> None:
        done = await client.repair(node_id, source)
        if options.as_json:
            print(to_json({"id": node_id, **msgspec.to_builtins(done)}))
        else:
            print(
                f"node {node_id} has the state of node {done.source}; its former state is in {escape(done.copy)}"
            )

    ask(options, repairing)
