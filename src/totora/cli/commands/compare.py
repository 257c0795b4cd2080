"""`totora compare`: compares the states of all members."""

from typing import Any

import click

from ...facade.client import Client
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.running import advising_longer_timeout, ask
from ..support.text import to_json


@click.command()
@cluster_options(600.0, "How long to wait.")
def compare(options: ClusterOptions) -> None:
    """Have all members compare their states after the same entry, while commands continue. Each reads its whole state.
    With SQLite, each first checks its file and its indexes, like `totora check-file`.
    Fails if a file is damaged, if they differ, or if a difference is not acknowledged yet. A node that differs from a majority
    is quarantined until `totora repair`. Replicated objects and most stored machines are also compared regularly without
    this command.

    Machines in memory are compared by their snapshots. Equal states may have different bytes, so that quarantines no node.

    --json: an object with difference, which is null if the members agree.
    """

    async def comparing(client: Client[Any]) -> None:
        with advising_longer_timeout():
            difference = await client.compare(timeout_s=options.timeout_s)
        if options.as_json:
            print(to_json({"difference": difference}))
        if difference is not None:
            raise Failed(difference)
        if not options.as_json:
            print("all members have the same state")

    ask(options, comparing)
