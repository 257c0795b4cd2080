"""`decide` and `choose_sources`: which replica is right if they differ, and whose state may replace another one.

Both know no node, so all members get the same answer from the same reports.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple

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


class Claim(NamedTuple):
    """Why a node should get another state.

    cause: its state is `contradicted` by an entry or `outvoted` by a majority, or nothing shows whether it is right.
    index: the entry at which the members are compared.
    first_index: the first command whose original effect its data on disk may lack.
    """

    cause: Literal["contradicted", "outvoted", "unconfirmed"]
    index: LogIndex = 0
    first_index: LogIndex = 0


class Choice(NamedTuple):
    """sources: the members whose state may be taken, the best first. is_disputed: members offer states, but none may be taken."""

    sources: tuple[NodeId, ...] = ()
    is_disputed: bool = False


def choose_sources(
    id: NodeId,
    claim: Claim,
    reports: Mapping[NodeId, StateReport],
    connected: Collection[NodeId],
    configuration: Configuration,
) -> Choice:
    """Whose state may replace that of node `id`, whose own report is among the others."""
    members = {peer: each for peer, each in reports.items() if peer in connected and not each.is_quarantined}

    def rank(peer: NodeId) -> tuple[bool, int]:
        view = next((view for view in reports[peer].views if view.index == claim.index), None)
        return (False, 1) if view is None else (view.is_replayed, view.checksum)

    if claim.cause == "outvoted":
        groups: dict[tuple[bool, int], set[NodeId]] = {}
        for peer, report in members.items():
            if not report.diverged:
                groups.setdefault(rank(peer), set()).add(peer)
        agreed = (
            each
            for each in groups.values()
            if each == members.keys() or has_quorum(configuration, each.__contains__)
        )
        candidates = next(agreed, set[NodeId]())
        if members and not candidates:
            return Choice(is_disputed=True)
    else:
        candidates = _most_original(better_members(members, claim.first_index))
    return Choice(tuple(sorted((peer for peer in candidates if reports[peer].is_trusted), key=rank)))


def better_members(reports: Mapping[NodeId, StateReport], index: LogIndex) -> dict[NodeId, StateReport]:
    """The members that have the original effect of this command, and whose own replay is not contradicted."""
    return {
        id: report
        for id, report in reports.items()
        if _original_index(report) >= index and (report.is_trusted or not report.diverged)
    }


def _most_original(reports: Mapping[NodeId, StateReport]) -> set[NodeId]:
    """The members without a replay flag. If all have one, the member whose original data reaches furthest."""
    originals = {id for id, report in reports.items() if not is_flagged(report)}
    if originals or not reports:
        return originals
    return {max(reports, key=lambda id: _original_index(reports[id]))}


def _original_index(report: StateReport) -> LogIndex:
    """A state in memory has no replay flag, and release 0.7.0 knows none."""
    return report.applied_index if report.data is None else report.data.original_index


def is_flagged(report: StateReport) -> bool:
    """Whether the data of a member has a replay flag."""
    return _original_index(report) < report.applied_index
