"""`totora transfer`: transfers leadership."""

import asyncio
from typing import Any, Final

import click

from ...errors import TransferFailed
from ...facade.client import Client
from ...reasons import Reason, is_due_to
from ...types import NodeId
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.options import INDEX
from ..support.running import ask
from ..support.text import to_json

RETRY_S: Final = 0.25


@click.command()
@click.option(
    "--to",
    "target",
    type=INDEX,
    metavar="N",
    help="ID of the new leader. Default: the most up-to-date voter. The command waits for a voter that is still starting.",
)
@cluster_options(5.0, "Timeout for the transfer.")
def transfer(options: ClusterOptions, target: NodeId | None) -> None:
    """Transfer leadership to another node, for example before you stop the leader's host. Requests wait meanwhile, for about one
    round trip.

    A node that is stopped with SIGTERM transfers leadership automatically.

    --json: an object with leader, the ID of the new leader.
    """
    leader_id = ask(options, lambda client: _transfer(client, target, options.timeout_s))
    print(to_json({"leader": leader_id}) if options.as_json else f"node {leader_id} leads")


async def _transfer(client: Client[Any], target: NodeId | None, timeout_s: float) -> NodeId:
    """Repeat the transfer until the timeout, because a leader refuses a voter that is not connected or lags."""
    now = asyncio.get_running_loop().time
    deadline_s = now() + timeout_s
    while True:
        try:
            return await client.transfer(target, timeout_s=timeout_s)
        except TransferFailed as error:
            timeout_s = deadline_s - now() - RETRY_S
            if target is None or timeout_s < RETRY_S or is_due_to(error, Reason.NOT_A_VOTER):
                raise
        await asyncio.sleep(RETRY_S)
