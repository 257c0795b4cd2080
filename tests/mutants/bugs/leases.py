"""Bugs in leases: in what a leader believes to have been granted, and in what voters owe for it (thesis 6.4.1)."""

from typing import Final

from tests.mutants.bug import Bug
from totora.raft.core import election, leases, transfer
from totora.raft.core.state import State

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "lease_counted_from_its_answer",
        "A lease begins when the round of heartbeats was sent, not when the responses arrive.",
        "thesis 6.4.1",
        [
            (
                leases.holds_lease,
                "lease.since_ns = lease.rounds.popleft()[1]",
                "lease.since_ns = lease.rounds.popleft() and state.now",
            )
        ],
        tests=[
            "test_6_4_1_lease_starts_when_round_is_sent",
            "test_lease_under_pause_with_clock_drift",
        ],
        unlikely="The responses must be slow and a successor must be elected in that moment.",
    ),
    Bug(
        "lease_that_never_ends",
        "A leader checks the time before it answers a read by its lease.",
        "tikv#964",
        [
            (
                leases.holds_lease,
                "state.now < lease.since_ns + lease.length_ns * used // whole",
                "whole > used",
            )
        ],
        violates=["Lease"],
        tests=["test_lease_under_pause"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "lease_used_up",
        "A leader uses only part of its lease, because clocks drift.",
        "thesis 6.4.1",
        [(leases.holds_lease, "lease.length_ns * used // whole", "lease.length_ns * used // used")],
        tests=[
            "test_6_4_1_lease_allows_for_clock_drift",
            "test_lease_under_pause_with_clock_drift",
        ],
        unlikely="The leader's clock must be slow, its voters' clocks fast, and a read must arrive in that moment.",
    ),
    Bug(
        "lease_without_a_majority",
        "A lease needs the consent of a majority.",
        "thesis 6.4.1",
        [(leases._is_granted, "progress.acked_round >= asked_round", "asked_round")],
        violates=["Lease"],
        tests=["test_6_4_1_lease_requires_majority"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "lease_before_the_no_op",
        "A new leader answers no read by its lease before an entry of its term is committed.",
        "etcd#7331",
        [(leases.holds_lease, " or state.commit_index < leader.first_index", "")],
        tests=["test_6_4_1_no_lease_before_an_entry_of_the_term_is_committed"],
        unlikely="A majority must grant the lease without the empty entry, and the previous leader must have committed more.",
    ),
    Bug(
        "lease_of_an_entry_that_is_not_committed",
        "Leases are used only after the entry that enables them is committed.",
        "paper 6",
        [(leases._current_lease, "min(", "max(")],
        tests=["test_6_4_1_lease_applies_once_committed"],
        unlikely="A voter must restart between its consent and the commit.",
    ),
    Bug(
        "vote_within_a_lease",
        "A voter that granted a lease gives no vote until the lease has ended.",
        "thesis 6.4.1",
        [
            (
                leases.may_vote,
                "state.now >= granted.until_ns or (consent is not None and consent >= granted.to)",
                "granted.until_ns >= 0",
            )
        ],
        tests=[
            "test_6_4_1_voter_refuses_votes_during_lease",
            "test_lease_under_pause_with_delayed_timeout_now",
        ],
        unlikely="Candidates wait for leases that they granted themselves, which end at about the same time.",
    ),
    Bug(
        "own_vote_within_a_lease",
        "A voter that granted a lease does not start an election until the lease has ended.",
        "thesis 6.4.1",
        [(election.election_timeout, "if free_ns(state) > state.now:", "if free_ns(state) < 0:")],
        tests=["test_6_4_1_voter_does_not_campaign_during_lease"],
        unlikely="Voters that wait refuse the candidate, so it must have lost its connections long before them.",
    ),
    Bug(
        "pre_vote_ends_within_a_lease",
        "A voter that grants a lease during its pre-vote does not start the election.",
        "thesis 6.4.1",
        [(election._count_pre_votes, " and may_vote(state)", "")],
        tests=["test_6_4_1_lease_that_is_granted_during_a_pre_vote_delays_it"],
        unlikely="A heartbeat must arrive after the loss of its link, and after the end of the previous lease.",
    ),
    Bug(
        "lease_forgotten_at_a_restart",
        "A restarted voter waits until any lease that it may have granted has ended.",
        "raft-rs#234",
        [(State.__init__, "unknown_until_ns=now + longest_ns", "unknown_until_ns=now")],
        tests=[
            "test_6_4_1_restarted_server_waits_out_lease",
            "test_lease_under_pause_with_restarted_voters",
        ],
        unlikely="A majority must restart within one lease.",
    ),
    Bug(
        "lease_kept_over_a_transfer",
        "A leader stops using its lease before it sends TimeoutNow.",
        "raft-rs#234",
        [
            (transfer._ask, "give_up(leader)", "_ = give_up"),
            (leases.asked_ns, "0 if transfer is not None and transfer.asked else ", ""),
        ],
        tests=["test_6_4_1_leader_drops_lease_before_timeout_now"],
        unlikely="The old leader must not hear of its successor for a while.",
    ),
    Bug(
        "consent_to_later_leases",
        "After a failed transfer, the leases granted since then count.",
        "raft-rs#234",
        [(leases.may_vote, "consent >= granted.to", "consent[0] >= granted.to[0]")],
        tests=[
            "test_6_4_1_stale_transfer_does_not_override_newer_lease",
            "test_lease_under_pause_with_delayed_timeout_now",
        ],
        unlikely="TimeoutNow must arrive after the transfer was abandoned, and the leader must have a lease again.",
    ),
    Bug(
        "lease_of_who_lacks_the_entry",
        "A voter's consent counts only after its log contains the entry that enables leases.",
        "thesis 6.4.1",
        [(leases._is_granted, "progress.match_index >= lease.index", "lease.index >= 0")],
        tests=["test_6_4_1_voter_without_lease_entry_does_not_count"],
        unlikely="One of the few voters that granted a lease must lack the entry and restart before it receives it.",
    ),
)
