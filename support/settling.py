"""Waits until real nodes are ready for a step that needs all of them, such as a transfer or the loss of another node.

Equal logs do not show that: a node that restarts has its entries before it has a connection.
Programs that run with an earlier release use this module too.
"""

import asyncio
import time
from collections.abc import Collection, Mapping
from typing import Any, Final

from support.processes import Processes
from support.waiting import HANG_S
from totora import Client, Node, NodeStatus, TransferFailed, Unavailable

__all__ = ["agreed_leader", "highest_term", "make_leader", "settled", "settled_leader"]

POLL_S: Final = 0.05
SETTLE_S: Final = 5 * HANG_S
"""A node may have to read or migrate a million rows."""


def agreed_leader(statuses: Mapping[int, object], ids: Collection[int]) -> NodeStatus | None:
    """Return the status of the leader, if these nodes are linked with each other and follow one of them in the same term.

    statuses: by node ID. A node that has none, or an error in its place, is not ready.
    """
    found = {id: status for id in ids if isinstance(status := statuses.get(id), NodeStatus)}
    leader = next((each for each in found.values() if each.role == "leader"), None)
    if leader is None or len(found) < len(ids):
        return None
    is_followed = all((each.leader, each.term) == (leader.id, leader.term) for each in found.values())
    is_linked = all(peer.linked for each in found.values() for peer in each.peers if peer.id in ids)
    return leader if is_followed and is_linked else None


def settled_leader(statuses: Mapping[int, object], ids: Collection[int]) -> NodeStatus | None:
    """Do the same as `agreed_leader`, but the nodes must also have stored and applied the leader's whole log."""
    leader = agreed_leader(statuses, ids)
    ends = {
        end
        for id in ids
        if isinstance(each := statuses.get(id), NodeStatus)
        for end in (each.last_index, each.durable_index, each.applied_index)
    }
    return leader if len(ends) == 1 and ends != {0} else None


async def settled(client: Client[Any], processes: Processes) -> NodeStatus:
    """Wait until the running nodes have a `settled_leader`. Fails with the output of a node that ends meanwhile."""
    deadline_s = time.monotonic() + SETTLE_S
    while not (leader := settled_leader(statuses := await client.statuses(), processes.running)):
        for id in processes.running:
            processes.assert_running(id)
        assert time.monotonic() < deadline_s, f"the nodes never settle: {statuses}"
        await asyncio.sleep(POLL_S)
    return leader


async def highest_term(client: Client[Any]) -> int:
    """Return the highest term of the nodes. It also waits for those that are busy."""
    statuses = await client.statuses(timeout_s=HANG_S)
    return max(each.term for each in statuses.values() if isinstance(each, NodeStatus))


async def make_leader(caller: Node[Any] | Client[Any], id: int) -> int:
    """Transfer the leadership to this node until that succeeds, and return its ID.

    No status promises that one attempt succeeds: the leader gives up if the target stalls for an election timeout.
    """
    deadline_s = time.monotonic() + HANG_S
    while True:
        try:
            return await caller.transfer(id)
        except TransferFailed, Unavailable:
            if time.monotonic() >= deadline_s:
                raise
        await asyncio.sleep(POLL_S)
