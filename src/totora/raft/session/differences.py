"""Sentences about differences between replicas, which nodes and the status of a cluster share."""

from typing import Final

from ...types import NodeId

NO_MAJORITY: Final = "no majority agrees"

CHOOSE_A_STATE: Final = (
    "choose a state: take a backup of each node, compare them (SQLite with `totora export --data BACKUP --sqlite FILE`, "
    "objects with `totora state`, another machine by queries after `totora restore`), "
    "and run `totora repair --id N --from CHOSEN` for each other node"
)


def describe_unacknowledged(id: NodeId, difference: str) -> str:
    return f"node {id} has found a difference: {difference}: remove the cause, and run `totora acknowledge --id {id}`"
