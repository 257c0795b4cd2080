"""Bugs in how a leader with a full disk hands over."""

from __future__ import annotations

from typing import Final

from tests.mutants.bug import Bug
from totora.raft.node.health.handover import Handover

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "successor_without_a_majority",
        "A majority has at least as much free space as the successor of a full leader.",
        "design/disk-space.md",
        [(Handover._successor_with_room, " and is_safe(peer)", " and (is_safe(peer) or True)")],
        tests=["test_room_from_before_the_refusal_does_not_count"],
    ),
    Bug(
        "priority_of_a_full_node",
        "A node with a full disk does not use its priority.",
        "design/disk-space.md",
        [(Handover._report_to, " or self._space.is_full", "")],
        tests=["test_preferred_node_leads_except_while_it_is_full"],
    ),
)
