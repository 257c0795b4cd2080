"""The transition to follower, which every role can make at any time (Figure 2, rules for servers, all servers)."""

from __future__ import annotations

from ..errors import ProtocolError
from ..types import NodeId, Term
from .reads import abandon_reads
from .roles import Follower, Leader
from .state import State


def require_leader(state: State, sender: NodeId, term: Term, leader_id: NodeId) -> None:
    """Raise ProtocolError if `sender` cannot be the leader of `term` (Election Safety).

    term: at least the current term of this server.
    """
    if leader_id != sender:
        raise ProtocolError(sender, f"claims that node {leader_id} leads")
    if isinstance(state.role, Leader) and term == state.current_term:
        raise ProtocolError(sender, f"leads in term {term}, which this node leads (Election Safety)")


def follow_leader(state: State, leader_id: NodeId, term: Term) -> Follower:
    """Follow the leader of `term`, from which a message has arrived (section 5.2).

    term: at least the current term of this server.
    """
    role = state.role
    if isinstance(role, Follower) and term == state.current_term and role.leader_id == leader_id:
        role.heard_ns, role.leader_lost = state.now, False
        role.deadline_ns = state.election_deadline()
        return role
    return follow(state, term, leader_id)


def follow(state: State, term: Term, leader_id: NodeId | None) -> Follower:
    """Become a follower, because of a higher term or a message from a leader.

    A higher term alone does not restart the election timer. Only a message from a leader or a granted vote does (section 5.2).
    Otherwise servers whose logs are too old to win could prevent others from starting an election.
    """
    if term > state.current_term:
        state.promise(term, None)
    role = state.role
    if isinstance(role, Leader):
        abandon_reads(state, role)
        deadline_ns = state.election_deadline()
    elif leader_id is None:
        deadline_ns = role.deadline_ns
    else:
        deadline_ns = state.election_deadline()
    follower = role.follow(leader_id, deadline_ns, None if leader_id is None else state.now)
    state.role = follower
    return follower
