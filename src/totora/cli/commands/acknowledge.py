"""`totora acknowledge`: tells nodes that an operator has seen the differences that they have found."""

from typing import Any

import click

from ...facade.client import Client
from ...types import NodeId
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.options import INDEX
from ..support.running import ask
from ..support.text import escape, to_json


@click.command()
@click.option("--id", "node_id", type=INDEX, metavar="N", required=True, help="The node that has found them.")
@cluster_options(10.0, "How long to wait.")
def acknowledge(options: ClusterOptions, node_id: NodeId) -> None:
    """Print the differences between replicas that a node has found, and make it forget them. Until then, they stay in the
    status and keep a new version from coming into force, even if the node has repaired itself. This changes no state, so a
    difference that still exists is still reported. It is refused while the code of the node causes such a difference.

    --json: an object with id and acknowledged.
    """
    options.require_listed(node_id)

    async def acknowledging(client: Client[Any]) -> None:
        found = await client.acknowledge(node_id, timeout_s=options.timeout_s)
        if options.as_json:
            print(to_json({"id": node_id, "acknowledged": found}))
        else:
            lines = [f"acknowledged on node {node_id}: {escape(each)}" for each in found]
            print("\n".join(lines) or f"node {node_id} has nothing to acknowledge")

    ask(options, acknowledging)
