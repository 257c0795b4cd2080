"""`totora repair`: replaces the state of a node with that of another member."""

from collections.abc import Iterator
from typing import Any

import click
import msgspec

from ...facade.client import Client
from ...types import LISTED_MAX, NodeId, RepairStatus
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
    majority agrees. A majority that cannot repeat a record of SQLite continues with its own rows.

    --json: an object with id, source, index, copy, majority_copy, undone, recounted and to_check.
    """
    options.require_listed(node_id)

    async def repairing(client: Client[Any]) -> None:
        done = await client.repair(node_id, source)
        if options.as_json:
            print(to_json({"id": node_id, **msgspec.structs.asdict(done)}))
        else:
            print(*_describe(node_id, done), sep="\n")

    ask(options, repairing)


def _describe(id: NodeId, done: RepairStatus) -> Iterator[str]:
    if done.source != id:
        yield f"node {id} has the state of node {done.source}; its former state is in {escape(done.copy)}"
    if done.majority_copy is not None:
        path = escape(done.majority_copy)
        yield f"the majority has continued with its own rows; node {done.source} keeps the former ones in {path}"
    for what, indexes in (
        ("undone", done.undone),
        ("kept with another number of changed rows", done.recounted),
    ):
        if indexes:
            rest = f", and any others in the log of node {done.source}" * (len(indexes) == LISTED_MAX)
            yield f"entries that were {what}: {', '.join(map(str, indexes))}{rest}"
    if done.to_check is not None:
        first, last = done.to_check
        yield (
            f"check all calls in `totora log --from {first} --to {last}`: they were computed from other rows, so a "
            "rowid that one has used or returned may belong to another row"
        )
