"""`totora finalize`: puts a held release in force, or tries a failed migration again."""

from typing import Any

import click
import msgspec

from ...facade.client import Client
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.running import advising_longer_timeout, ask
from ..support.text import to_json


@click.command()
@click.option(
    "--force", is_flag=True, help="Run the migrations even if the members have different source code."
)
@cluster_options(30.0, "How long to wait. A migration that has begun continues after that.")
def finalize(options: ClusterOptions, force: bool) -> None:
    """Put the release that all members run in force, after a hold or a failed migration. Afterwards the previous release no
    longer starts. All members compare their states first, and it is refused while one reports a difference, or has one that
    is not acknowledged. If a migration fails, nothing changes. The command can be repeated.

    --json: an object with version, version_in_force, rules, rules_in_force, held, can_go_back, failed_migration, obstacle,
    why_not_back and back_unless.
    """

    async def finalizing(client: Client[Any]) -> None:
        with advising_longer_timeout():
            done = await client.finalize(force=force, timeout_s=options.timeout_s)
        if options.as_json:
            print(to_json(msgspec.to_builtins(done)))
        else:
            version = f"version {done.version_in_force} and " if done.version else ""
            print(f"{version}feature level {done.rules_in_force} {'are' if version else 'is'} in force")

    ask(options, finalizing)
