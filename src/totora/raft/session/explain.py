"""Sentences for users: why there is no leader, or why nothing is committed."""

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from ...reasons import ABSENCES, Explanation, Reason
from ...types import BEHIND, NodeId, format_address
from ...version_numbers import program_of
from ..core.configuration import Member
from ..core.quorum import has_quorum
from ..core.raft import Raft
from ..core.roles import Candidate, Leader, PreCandidate
from ..core.versions import final_version, is_comparison_due, is_held, needs_migration

LATE_S: Final = 1.0
"""The time after which an unfinished write or a silent follower is named as a reason why requests wait."""


def explain(
    raft: Raft, linked: AbstractSet[NodeId], now: int, refusals: Mapping[NodeId, Explanation]
) -> Explanation | None:
    """Return why requests cannot be answered, or None if this node knows no reason."""
    why, disk = _explain_cluster(raft, linked, now, refusals), _stalled_disk(raft, now)
    if why is None:
        return None if disk is None else Explanation(disk)
    return why if disk is None or disk in why.text else Explanation(f"{why.text}; {disk}", why.reason)


def _stalled_disk(raft: Raft, now: int) -> str | None:
    stalled_s = raft.stalled_ns(now) / 1e9
    if stalled_s <= LATE_S:
        return None
    return f"the disk of node {raft.id} has completed no write for {stalled_s:.1f} s"


def _explain_cluster(
    raft: Raft, linked: AbstractSet[NodeId], now: int, refusals: Mapping[NodeId, Explanation]
) -> Explanation | None:
    configuration = raft.configuration
    if not configuration.voters or (raft.state.is_joining and configuration.member(raft.id) is None):
        return Explanation(f"node {raft.id} waits to be added to a cluster", Reason.WAITS_TO_BE_ADDED)
    if configuration.member(raft.id) is None and raft.id in configuration.removed:
        return Explanation(f"node {raft.id} was removed from the cluster: stop it, or add it again")
    voters = configuration.voters | configuration.voters_old
    reachable = {voter for voter in voters if voter == raft.id or voter in linked}
    missing = ", ".join(str(voter) for voter in sorted(voters - reachable))
    if not has_quorum(configuration, reachable.__contains__):
        verb = "node {} is" if len(voters - reachable) == 1 else "nodes {} are"
        why = f"no quorum: {len(reachable)} of {len(voters)} voters reachable from node {raft.id}, {verb.format(missing)} not"
        if configuration.voters_old:
            old, new = (
                ", ".join(map(str, sorted(ids))) for ids in (configuration.voters_old, configuration.voters)
            )
            why += (
                f"; the voters are changing from {old} to {new}, and meanwhile a majority of each is needed"
            )
        return Explanation("; ".join([why, *_obstacles(raft, voters - reachable, refusals)]))
    if _absent_founders(raft, voters - reachable):
        return Explanation("; ".join(_obstacles(raft, voters - reachable, refusals)))
    match raft.role:
        case Leader() as leader if raft.commit_index < leader.first_index:
            return Explanation(
                f"node {raft.id} was just elected and has not committed an entry of term {raft.current_term} yet"
            )
        case Leader(transfer=transfer) if transfer is not None:
            return Explanation(f"node {raft.id} is handing over to node {transfer.target}")
        case Leader(upgrade=batch, allows_reads=allows_reads) if batch is not None and needs_migration(
            raft.state, batch.machine_version
        ):
            version = program_of(batch.machine_version)
            waiting = "commands" if allows_reads else "calls"
            return Explanation(
                f"{waiting} wait while node {raft.id} tries the migrations to version {version}"
            )
        case Leader() as leader:
            held_up = (
                list(_commit_blockers(raft, leader, now)) if raft.commit_index < raft.log.last_index else []
            )
            return (
                Explanation(f"commit waits at {raft.commit_index}: {', '.join(held_up)}") if held_up else None
            )
        case PreCandidate() | Candidate():
            return Explanation(
                f"no leader: node {raft.id} is asking for votes in term {raft.current_term}", Reason.NO_LEADER
            )
        case _ if raft.leader_id is None:
            return Explanation(
                f"no leader is known in term {raft.current_term}: an election is due", Reason.NO_LEADER
            )
        case _ if raft.leader_id not in linked:
            return Explanation(f"node {raft.leader_id} leads but cannot be reached from node {raft.id}")
        case _:
            return None


def _absent_founders(raft: Raft, unlinked: AbstractSet[NodeId]) -> list[Member]:
    """Return those of these nodes for which a new cluster waits (`raft.node.founding`)."""
    members = () if raft.log.last_index else raft.configuration.members
    return [member for member in members if member.id in unlinked and member.store_id is None]


def _obstacles(
    raft: Raft, unlinked: AbstractSet[NodeId], refusals: Mapping[NodeId, Explanation]
) -> Iterator[str]:
    """Say what an operator must do about the voters to which this node has no link."""
    if absent := _absent_founders(raft, unlinked):
        # A name that DNS lacks may only be a stopped container.
        running = {id for id, refusal in refusals.items() if not refusal.means(Reason.NOT_IN_DNS)}
        silent = [
            f"node {each.id} at {format_address(each.address)}" for each in absent if each.id not in running
        ]
        remedy = f": start {' and '.join(silent)}, or check the network" if silent else ""
        yield f"a new cluster needs all listed nodes{remedy}"
    if refused := sorted(unlinked & refusals.keys()):
        outcome = "has failed" if refusals[refused[0]].reason in ABSENCES else "was refused"
        yield f"a connection to node {refused[0]} {outcome}: {refusals[refused[0]].text}"


def explain_version(raft: Raft) -> Explanation:
    """Return why no later version of the state machine is in use, as far as this node knows."""
    ids = sorted(member.id for member in raft.configuration.members)
    missing = [id for id in ids if id not in raft.machine_versions]
    known = {id: raft.machine_versions[id] or 1 for id in ids if id not in missing}
    latest = max(known.values(), default=1)
    reasons = [f"node {id} knows version {version}" for id, version in known.items() if version < latest]
    reasons = reasons or [
        f"node {id} runs an older totora" for id in known if raft.rules_known[id] < raft.rules
    ]
    reasons += [f"node {id} cannot be reached" for id in missing]
    if not reasons and is_held(raft.state):
        return Explanation("the release is held until `totora finalize`")
    if not reasons and needs_migration(raft.state, final_version(raft.state)):
        return Explanation("its migrations have not succeeded yet, see `totora status`")
    if not reasons and is_comparison_due(raft.state):
        return Explanation("the members have not confirmed yet that their states agree, see `totora status`")
    if reasons:
        return Explanation(", ".join(reasons))
    return Explanation(f"all members know version {latest}", Reason.NO_LATER_VERSION)


def _commit_blockers(raft: Raft, leader: Leader, now: int) -> Iterator[str]:
    if disk := _stalled_disk(raft, now):
        yield disk
    late = dict(_late_followers(raft, leader, now))
    # Name late followers only if the commit needs them: the others are no majority, or the leader's disk is stalled.
    if disk or not has_quorum(raft.configuration, lambda voter: voter not in late):
        yield from late.values()


def _late_followers(raft: Raft, leader: Leader, now: int) -> Iterator[tuple[NodeId, str]]:
    for peer, progress in sorted(leader.progress.items()):
        silent_s = (now - progress.contact_ns) / 1e9
        behind = raft.log.last_index - progress.match_index
        if progress.snapshot is not None and silent_s <= LATE_S:
            yield peer, f"node {peer} is {behind:,} entries behind and receives a snapshot"
        elif silent_s > LATE_S:
            yield peer, f"node {peer} has not answered for {silent_s:.1f} s"
        elif behind > BEHIND:
            yield peer, f"node {peer} is {behind:,} entries behind"
