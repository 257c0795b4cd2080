"""Bugs in how a leader with a full disk hands over."""

from typing import Final

from tests.mutants.bug import Bug
from totora.raft.core import transfer
from totora.raft.node.health.handover import Handover

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "successor_without_a_majority",
        "A majority has at least as much free space as the successor of a full leader.",
        "design/disk-space.md",
        [(Handover._safe_successors, " and is_safe(peer)", " and (is_safe(peer) or True)")],
        tests=["test_room_from_before_the_refusal_does_not_count"],
    ),
    Bug(
        "priority_beside_a_full_node",
        "While a voter is full, a priority moves the leadership only to a safe successor.",
        "design/disk-space.md",
        [(transfer.prefer, "not in state.unsafe_successors", "not in ()")],
        tests=["test_priorities_stop_no_majority_while_a_voter_is_full"],
    ),
)
