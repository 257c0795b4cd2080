"""Leader leases (thesis 6.4.1): reads without a round trip, while the voters have promised to elect no other leader.

    the leader sends a round of heartbeats, which request a lease -> each voter that receives one grants no vote until the
    lease expires -> a majority has responded -> the leader answers reads alone for a part of the lease, counted from the
    time at which it sent the round

The duration of a lease is in the log, and is the same for all members (`Configuration.lease_ns`). 0: there are no leases.
docs/design/reads.md explains why a read with a lease is never stale.
"""

from typing import Final

from ...types import NodeId, Term
from .messages import AppendEntries
from .quorum import has_quorum
from .roles import Leader, LeaderLease
from .state import State

LEASE_USED: Final = 4, 5
"""The part of a lease that a leader uses: 4/5.

So the leader's clock may be 10 % too slow and the voters' clocks 10 % too fast: 0.8 / 0.9 is less than 1 / 1.1.
"""


# -- voting


def grant(state: State, call: AppendEntries) -> None:
    """Promise the leader to grant no vote until the requested lease expires, even if the connection breaks (thesis 6.4.1)."""
    granted = state.granted
    granted.until_ns = max(granted.until_ns, state.now + call.lease_ns)
    granted.to = max(granted.to, (call.term, call.round))


def may_vote(state: State, consent: tuple[Term, int] | None = None) -> bool:
    """Whether the leases that this server has granted allow it to vote.

    They do if all have expired, or if the leader that received them has given them up.

    consent: the term of a leader that transfers its leadership, and the round up to which it has given up its leases. It does not
        cancel leases from before a restart of this server, because these are no longer known.
    """
    granted = state.granted
    if state.now < granted.unknown_until_ns:
        return False
    return state.now >= granted.until_ns or (consent is not None and consent >= granted.to)


def free_ns(state: State) -> int:
    """Return when the last lease that this server may have granted expires. This time may be in the past."""
    return max(state.granted.until_ns, state.granted.unknown_until_ns)


# -- leading


def asked_ns(state: State, leader: Leader) -> int:
    """Return the duration of the lease that each message requests.

    It is 0 if there are no leases, or if the target of a leadership transfer was told to start its election.
    """
    transfer = leader.transfer
    return 0 if transfer is not None and transfer.asked else _current_lease(state, leader).length_ns


def _current_lease(state: State, leader: Leader) -> LeaderLease:
    """Return the lease under the configurations that are in force now. When these change, earlier promises no longer count.

    If there are uncommitted configurations, the shortest duration applies: after a restart, a voter may know only one of them.
    """
    summary = state.log.summary
    lease = leader.lease
    if lease is None or lease.generation != summary.generation:
        index = summary.configurations[0][0]
        length_ns = min(configuration.lease_ns for _, configuration in summary.configurations)
        lease = leader.lease = LeaderLease(summary.generation, length_ns, index)
    return lease


def round_started(state: State, leader: Leader) -> None:
    """Record when the current round of heartbeats was sent, because a lease counts from that time.

    Each voter's promise begins when the heartbeat arrives. Counted from the responses, which may be delayed, the
    leader's lease could outlast those promises.
    """
    if asked_ns(state, leader):
        _current_lease(state, leader).rounds.append((leader.round, state.now))


def holds_lease(state: State, leader: Leader) -> bool:
    """Whether this leader holds a valid lease.

    If so, no other leader was elected until now, and this leader knows everything that is committed (thesis 6.4.1).
    """
    if not asked_ns(state, leader) or state.commit_index < leader.first_index:
        return False
    lease = _current_lease(state, leader)
    while lease.rounds and _is_granted(state, leader, lease, lease.rounds[0][0]):
        lease.since_ns = lease.rounds.popleft()[1]
    used, whole = LEASE_USED
    return lease.since_ns is not None and state.now < lease.since_ns + lease.length_ns * used // whole


def _is_granted(state: State, leader: Leader, lease: LeaderLease, asked_round: int) -> bool:
    """Whether a majority has responded to this round of heartbeats, and so has granted the lease.

    A voter counts only if its log contains the configuration with the lease, because it must know about leases after a restart.
    """

    def grants(voter: NodeId) -> bool:
        progress = leader.progress.get(voter)
        return voter == state.id or (
            progress is not None
            and progress.acked_round >= asked_round
            and progress.match_index >= lease.index
        )

    return has_quorum(state.configuration, grants)


def give_up(leader: Leader) -> None:
    """Give up the leases that were granted in all rounds so far.

    With the leader's consent, voters may then elect another leader.
    """
    leader.lease = None
