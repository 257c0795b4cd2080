"""`totora terminate`: rolls back the transaction, method or migration that holds the write lock."""

import getpass
import re
from typing import Final

import click

from ...facade.client import terminate_holder
from ...raft.wire.client import Termination
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.running import ask

_ASK_AGAIN: Final = "Nothing was terminated; `totora status` names the present holder"
_TOO_LATE: Final[dict[Termination, str]] = {
    "committed": "has already committed",
    "ended": "has already ended without changing anything",
    "unknown": "does not hold the write lock, and the leader does not know it, for example after a change of the leader",
}


@click.command()
@click.argument("id")
@cluster_options(10.0, "How long to wait until the write lock is free.", has_json=False)
def terminate(options: ClusterOptions, id: str) -> None:
    """Roll back the transaction, method or migration that holds SQLite's write lock. ID is the one that `totora status`
    shows for it, such as 7-12, so that the command cannot hit a later holder. Its client gets an error with your user
    name, and does not repeat it. A method or migration stops at its next statement.

    The command fails if the holder has already committed or ended, and says which.
    """
    if not re.fullmatch(r"[0-9]{1,20}-[0-9]{1,20}", id):
        raise click.BadParameter("give the ID that `totora status` shows, such as 7-12", param_hint="ID")
    outcome = ask(options, lambda client: terminate_holder(client, id, _user_name()))
    if outcome != "terminated":
        raise Failed(f"{id} {_TOO_LATE[outcome]}. {_ASK_AGAIN}")
    print(f"{id} was terminated and rolled back")


def _user_name() -> str:
    try:
        return getpass.getuser()
    except OSError, KeyError:  # The user of a container may have no name.
        return "an operator"
