"""`weigh_doubt`: what the members' reports mean for a state in memory that an edited program has replayed.

A node's *doubt* is the first command of such a replay, until this function ends it. A state is *more original* than
another if it includes the other's first doubted command, and its own doubt begins later, or it has none.
docs/design/divergence.md#replays has the invariants.
"""

from collections.abc import Collection, Mapping
from typing import Literal, NamedTuple

from ....raft.core.messages import StateReport, StateView
from ....types import LogIndex, NodeId
from ..repairing.verdict import better_members, first_unconfirmed, is_unconfirmed, most_original


class Outcome(NamedTuple):
    """What a node does about its doubt.

    confirmed: the doubt ends, because `member` has the same state and no doubt.
    best: the doubt ends without a confirmation, because no more original state can appear.
    copy: the node takes a more original state.
    serve: the doubt lasts, but calls need not wait, because no more original state can appear.
    """

    kind: Literal["confirmed", "best", "copy", "serve", "wait"]
    member: NodeId | None = None


def weigh_doubt(
    index: LogIndex,
    views: Collection[StateView],
    reports: Mapping[NodeId, StateReport],
    connected: Collection[NodeId],
    *,
    lacks_member: bool,
    is_served: bool,
    has_new_command: bool,
    leader: NodeId | None = None,
) -> Outcome:
    """Decide about a state whose commands from `index` on are in doubt.

    views: the node's comparisons of its whole state since the replay.
    reports: the last report of each other member, also if it is no longer connected.
    lacks_member: some member is not connected.
    is_served: calls no longer wait for the outcome.
    has_new_command: the node has executed a command for the first time.
    """
    usable = {id: each for id, each in reports.items() if not each.is_quarantined}
    # A follower leaves the decision to its leader, because that may reach an original that the follower does not, and
    # because only the log makes all members choose the same of several states.
    followed = next((each for id, each in usable.items() if id == leader and not each.diverged), None)
    follows = followed is not None
    has_moved_on = is_served and has_new_command and not follows
    # An absent or lagging member may have the original state. After a new command that no longer matters, because that
    # member can only replay what this state has acknowledged.
    knows_all = not lacks_member and all(each.applied_index >= index for each in usable.values())
    may_end = reports.keys() >= set(connected) and (knows_all or has_moved_on)
    if not (better := better_members(usable, index)):
        # A follower that outranks its leader must serve first, because only then can the leader copy its state.
        if may_end and followed is not None and first_unconfirmed(followed) < index:
            return Outcome("serve")
        return Outcome("best" if may_end and not follows else "wait")

    present = {id: each for id, each in better.items() if id in connected}
    sources = sorted(most_original({id: each for id, each in present.items() if each.is_trusted}))
    if not (views and sources):
        return Outcome("wait")
    for id in sources:
        if _states(views) & _states(reports[id].views):
            if not is_unconfirmed(reports[id]):
                return Outcome("confirmed", id)
            # That member is in doubt too, so it confirms nothing, and a copy would change nothing. A leader ends its
            # doubt all the same, or it and its more original follower would wait for each other.
            return Outcome("best" if may_end and not follows and id in most_original(better) else "wait")
    # A member that has yet to reach the comparison may still confirm the state, which saves the copy.
    first_index = min(view.index for view in views)
    judged = (_judged_index(each, is_served=is_served) for each in present.values())
    return Outcome("wait" if min(judged) < first_index else "copy")


def _judged_index(report: StateReport, *, is_served: bool) -> LogIndex:
    """Return the entry up to which no further comparison of this member is awaited."""
    if report.provenance is not None:
        return report.provenance.judged_index
    # A member with transactional classes does not say whether it is still comparing, or has skipped the comparison.
    # So it is awaited only as long as calls wait, or the doubt might never end.
    return report.applied_index if is_served else max((view.index for view in report.views), default=0)


def _states(views: Collection[StateView]) -> set[tuple[LogIndex, int]]:
    """Return values that two members share if their states were equal at one of these comparisons."""
    return {(view.index, view.snapshot_checksum or view.checksum) for view in views}
