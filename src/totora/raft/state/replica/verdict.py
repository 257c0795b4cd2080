"""`decide`: which replica is right if they differ. All members get the same answer from the same reports."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from ....types import LogIndex, NodeId
from ...core.configuration import Configuration
from ...core.messages import StateReport
from ...core.quorum import has_quorum


@dataclass(frozen=True, slots=True)
class Verdict:
    """What the views of the checksum entry at `index` mean for a node.

    outvoted: a majority agrees on something else.
    outranked: the node has replayed the commands, and differs from all members that have not.
    disputed: members differ, and no majority agrees.
    """

    kind: Literal["outvoted", "outranked", "disputed"]
    index: LogIndex


def decide(id: NodeId, reports: Mapping[NodeId, StateReport], configuration: Configuration) -> Verdict | None:
    """The verdict for node `id`, whose own report is among the others. None: nothing speaks against its state.

    Views that result from a replay have no vote. Nor has a member after the checksum entry at which it was outvoted, so that a
    majority always remains.
    """
    votes = {
        member: {view.index: view.checksum for view in report.views if not view.is_replayed}
        for member, report in reports.items()
        if not report.is_quarantined
    }
    dispute = None
    for view in reports[id].views:
        groups: dict[int, set[NodeId]] = {}
        for member, checksums in votes.items():
            if view.index in checksums:
                groups.setdefault(checksums[view.index], set()).add(member)
        winner = next(
            (key for key, group in groups.items() if has_quorum(configuration, group.__contains__)), None
        )
        if winner not in (None, view.checksum):
            return Verdict("outvoted", view.index)
        if groups and view.checksum not in groups:
            return Verdict("outranked", view.index)
        if winner is not None:
            votes = {member: each for member, each in votes.items() if each.get(view.index, winner) == winner}
        elif len(groups) > 1:
            dispute = dispute or Verdict("disputed", view.index)
    return dispute
