"""Builds the status of a node for tests."""

from totora import NodeStatus
from totora.types import RoleName


def status(id: int, role: RoleName, commit_index: int) -> NodeStatus:
    return NodeStatus(
        id=id,
        role=role,
        term=2,
        leader=2,
        last_index=commit_index + 7,
        commit_index=commit_index,
        applied_index=commit_index,
        durable_index=commit_index,
        cluster_id="c",
        store_id="s",
        incarnation=1,
        volatile=False,
        peers=(),
    )
