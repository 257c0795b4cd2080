"""Bugs in handing the leadership over, and in giving it up (thesis 3.10)."""

from typing import Final

from tests.mutants.bug import Bug
from totora.raft.core import election, proposals, transfer
from totora.raft.core.roles import PreCandidate
from totora.raft.core.state import State
from totora.raft.node.health.stuck_log import StuckLog

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "learner_preferred",
        "The leadership is transferred to voters only, whatever the priorities are.",
        "thesis 3.10",
        [(transfer.successor, "and peer in state.configuration.voters", "")],
        tests=["test_learner_priority_is_ignored"],
        unlikely="The random runs with priorities have no learners.",
    ),
    Bug(
        "preference_without_end",
        "If the preferred successor does not start an election, the leader accepts entries and tries again later.",
        "thesis 3.10",
        [
            (
                transfer.prefer,
                "leader.prefer_after_ns = state.now + PREFER_AGAIN",
                "leader.prefer_after_ns = state.now + 0",
            )
        ],
        tests=["test_failed_priority_transfer_backs_off"],
        unlikely="The preferred node must keep up with the log, and yet ignore TimeoutNow.",
    ),
    Bug(
        "transfer_to_whoever_lacks_entries",
        "A leader sends all entries to its successor before it transfers the leadership.",
        "thesis 3.10",
        [(transfer.advance_transfer, "progress.match_index == state.log.last_index", "True")],
        violates=["TimeoutNow"],
        tests=["test_transfer_waits_for_entries_in_flight"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "order_of_an_earlier_term_obeyed",
        "A TimeoutNow message counts only in the term in which it was sent.",
        "thesis 3.10",
        [(election.on_timeout_now, "and call.term == state.current_term\n        and role", "and role")],
        tests=["test_timeout_now_from_non_leader_is_ignored"],
        unlikely="The node must follow the same leader again in a later term before the message arrives.",
    ),
    Bug(
        "consent_claimed_without_it",
        "Only a candidate that received TimeoutNow may claim the leader's consent. Others could depose a working leader.",
        "thesis 4.2.3",
        [
            (
                PreCandidate.campaign,
                "Candidate(deadline_ns=deadline_ns)",
                "Candidate(deadline_ns=deadline_ns, transfer=True)",
            )
        ],
        violates=["RequestVote"],
        tests=["test_5_2_candidate_increments_term_and_requests_votes"],
    ),
    Bug(
        "consent_replaces_the_log",
        "Also with the leader's consent, a candidate gets a vote only if its log is up to date.",
        "paper 5.4.1",
        [
            (
                election.on_request_vote,
                "and _is_up_to_date(state, call.last_log_index, call.last_log_term)",
                "and (call.transfer or _is_up_to_date(state, call.last_log_index, call.last_log_term))",
            )
        ],
        tests=["test_transfer_keeps_log_and_vote_checks"],
        unlikely="The message must arrive after the leader has abandoned the transfer and appended more entries.",
    ),
    Bug(
        "entries_taken_while_handing_over",
        "After a leader has sent TimeoutNow, it appends no further entries.",
        "thesis 3.10",
        [
            (
                proposals._append_proposal,
                "leader.is_leaving or ",
                "",
            )
        ],
        tests=["test_appended_entries_commit_during_transfer"],
        unlikely="The bug costs the successor its election, but loses no entry.",
    ),
    Bug(
        "stalled_leader_keeps_its_office",
        "A leader whose disk does not respond steps down. Otherwise its heartbeats prevent an election.",
        "hashicorp#683",
        [
            (
                State.stalled_ns,
                "return now - self._storage_ns if self._writes else 0",
                "return 0",
            )
        ],
        tests=["test_stalled_disk_leader"],
        unlikely="The other nodes commit without its disk, so no answer shows which node led.",
    ),
    Bug(
        "leader_with_a_stuck_log_stays",
        "A leader steps aside if its log is stuck while a majority without it answers.",
        "docs/design/failover.md",
        [(StuckLog.probe, "self._waited_ns += PROBE_NS", "self._waited_ns = PROBE_NS")],
        violates=["a healthy majority commits"],
        tests=["test_leader_with_a_bad_line_steps_aside"],
        workload="lasting",
    ),
    Bug(
        "failing_node_keeps_its_priority",
        "A preferred node that keeps failing stops taking the leadership back.",
        "docs/design/failover.md",
        [(transfer.note_takeover, "if candidate in state.takeovers:", "if False:")],
        violates=["the elections come to an end"],
        tests=["test_priority_of_a_failing_server_is_ignored_for_a_time_that_doubles"],
        workload="lasting",
    ),
)
