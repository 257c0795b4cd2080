"""`totora transfer`: transfers leadership."""

from __future__ import annotations

import click

from ...types import NodeId
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.options import INDEX
from ..support.running import ask
from ..support.text import to_json


@click.command()
@click.option(
    "--to",
    "target",
    type=INDEX,
    metavar="N",
    help="ID of the new leader. Default: the node with the most entries.",
)
@cluster_options(5.0, "Timeout for the transfer.")
def transfer(options: ClusterOptions, target: NodeId | None) -> None:
    """Transfer leadership to another node, for example before you stop the leader's host. Requests wait meanwhile, for about one
    round trip.

    A node that is stopped with SIGTERM transfers leadership automatically.

    --json: an object with leader, the ID of the new leader.
    """
    leader_id = ask(options, lambda client: client.transfer(target))
    print(to_json({"leader": leader_id}) if options.as_json else f"node {leader_id} leads")
