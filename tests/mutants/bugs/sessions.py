"""Bugs in what a request is told, and in how it takes effect once (section 8; thesis 6.3)."""

from typing import Final

from tests.mutants.bug import Bug
from totora.raft.core import proposals, reads
from totora.raft.core.batch import LogClock
from totora.raft.core.summary import LogSummary, SessionTable
from totora.raft.session.engine import Engine
from totora.raft.session.groups import Proposal
from totora.raft.session.proposals import Proposals
from totora.raft.session.scheduler import Scheduler

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "retry_appended_again",
        "A retry of a request that is in the log returns its position and appends nothing.",
        "paper 8, jraft#1053",
        [(proposals._is_next, "if event.sequence == next_sequence:", "if event.sequence <= next_sequence:")],
        violates=["nothing is applied twice", "the history is not linearizable"],
        tests=[
            "test_retry_across_leaders",
            "test_duplicate_returns_original_index",
            "test_all_properties_hold_in_random_runs",
        ],
    ),
    Bug(
        "gap_not_noticed",
        "The appends of a session are in the order in which they were sent.",
        "thesis 6.3",
        [(proposals._is_next, "if event.sequence == next_sequence:", "if event.sequence >= next_sequence:")],
        tests=["test_gap_is_refused_with_expected_sequence"],
        unlikely="The missing requests are refused afterwards, so their outcome is unknown, but no answer is wrong.",
    ),
    Bug(
        "late_copy_of_an_earlier_session_taken",
        "After a client has appended in a new session, its earlier sessions are closed.",
        "thesis 6.3",
        [(Proposals._open_session, "if not self._holder or self._epoch == EPOCHS_MAX:", "if True:")],
        tests=["test_8_overtaken_proposal_is_refused"],
        unlikely="A copy must be delayed until its sender has abandoned it and continued, and a leader must then accept it.",
    ),
    Bug(
        "session_table_not_rolled_back",
        "If entries are truncated, their requests count as not appended.",
        "thesis 6.3",
        [(SessionTable._undo_run, "known.runs.pop()", "return")],
        tests=["test_table_is_rolled_back_with_the_log"],
        unlikely="The outcome of a request is unknown without need, but no answer is wrong.",
    ),
    Bug(
        "clocks_of_two_leaders_compared",
        "The time of the log does not depend on the difference between the clocks of two hosts.",
        "the guide, guarantees",
        [(LogClock.advance, "if term != self.term or not self.time_ns:", "if not self.time_ns:")],
        tests=["test_new_leader_clock_skew_adds_no_age"],
        unlikely="A session that expires too early makes outcomes unknown, but no answer is wrong.",
    ),
    Bug(
        "sessions_lost_at_a_restart",
        "Sessions survive a restart.",
        "etcd#18424",
        [
            (
                LogSummary.decode,
                "zip(sessions, ages, strict=True)",
                "()",
            )
        ],
        tests=["test_retry_across_leaders"],
        unlikely="The client's next append opens its session again before the loss matters.",
    ),
    Bug(
        "retry_in_a_new_session",
        "A request that may have taken effect keeps its session and number when it is retried.",
        "jraft#1053",
        [
            (
                Proposals.leader_changed,
                "self._paused_until_ns = 0",
                (
                    "self._paused_until_ns, self._renew = 0, True\n"
                    "    self._requeue(self.in_flight)\n"
                    "    self.in_flight.clear()"
                ),
            )
        ],
        violates=["nothing is applied twice", "the history is not linearizable"],
        tests=["test_retry_across_leaders"],
    ),
    Bug(
        "unknown_outcome_told_as_failed",
        "A request that may still take effect is never reported as failed.",
        "Jepsen, etcd#14890",
        [
            (
                Proposals._has_no_effect,
                "return not (waited_for or proposal.unanswered or self._retransmit_ns)",
                "return not waited_for and proposal.refusal is not None",
            )
        ],
        violates=["a request that failed with NotAppended is in the log"],
        tests=["test_refusal_after_appending_is_unknown"],
    ),
    Bug(
        "refusal_after_appending_taken_for_certain",
        "If a leader steps down after it appended a request, the outcome is unknown.",
        "paper 8",
        [(Proposals.rejected, "proposal.unanswered -= not response.appended", "proposal.unanswered -= 1")],
        violates=["a request that failed with NotAppended is in the log"],
        tests=["test_refusal_after_appending_is_unknown"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "leader_that_gives_way_says_nothing_was_appended",
        "A leader that steps down reports which requests it had appended.",
        "paper 8",
        [
            (
                Engine._role_changed,
                'self._responses.refuse(key, "not_leader", appended=True)',
                'self._responses.refuse(key, "not_leader")',
            )
        ],
        violates=["a request that failed with NotAppended is in the log"],
        tests=["test_lost_leadership_gives_unknown_outcome"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "answers_whatever_comes_to_stand_there",
        "A request succeeds only if its own entry is committed, not another one at the same index.",
        "paper 8",
        [
            (Engine._committed, "if self._state.log.term_at(last_index) == term:", "if True:"),
            (Engine._role_changed, "if not isinstance(self.raft.role, Leader):", "if False:"),
            (Proposal.mark_for_resend, "self.is_sent, self.request_id = False, 0", "self.is_sent = False"),
        ],
        violates=["a response contains an uncommitted entry"],
        tests=["test_lost_leadership_gives_unknown_outcome"],
    ),
    Bug(
        "place_of_a_joined_request",
        "Requests that are sent together get consecutive positions.",
        "paper 8",
        [(Proposals._appended, "first_index += len(request.payloads)", "first_index += 1")],
        violates=["an acknowledged entry is lost"],
        tests=["test_queued_requests_are_merged"],
    ),
    Bug(
        "condition_not_checked",
        "A conditional append succeeds only if the named entry is the last one.",
        "the guide, guarantees",
        [(proposals._append_proposal, "if event.condition is not None and", "if False and")],
        violates=["a condition (N, N) did not hold at N"],
        tests=["test_failed_condition_does_not_block_single_node"],
        workload="log",
    ),
    Bug(
        "mismatch_told_without_a_majority",
        "A leader confirms with a majority that it still leads before it reports a failed condition.",
        "thesis 6.4",
        [
            (
                reads.refuse_condition,
                "read_requested(state, condition)",
                "leader.conditions.append(condition)\n    _answer_conditions(state, leader)",
            )
        ],
        violates=["a stale mismatch names N, N was there"],
        tests=["test_mismatch_with_a_committed_entry_still_waits_for_leadership"],
        unlikely="It needs a rare sequence of faults.",
        workload="log",
        faults=["depose", "pause", "hold"],
    ),
    Bug(
        "mismatch_told_before_it_is_certain",
        "The entry that a failed condition names is committed.",
        "the guide, guarantees",
        [(reads._answer_conditions, "condition.last_index <= state.commit_index", "True")],
        violates=["a response contains an uncommitted entry"],
        tests=["test_mismatch_is_reported_only_when_confirmed"],
    ),
    Bug(
        "messages_leave_when_their_write_begins",
        "A message is sent after the write that it depends on is complete.",
        "paper 5.2, openraft io_ordering",
        [(Scheduler.may_leave, "send.after <= self._durable", "send.after <= self._writing")],
        violates=["Durability"],
        tests=["test_message_waits_for_its_write"],
    ),
    Bug(
        "one_write_releases_all_messages",
        "A message waits for its own write, not for the previous one.",
        "openraft io_ordering",
        [
            (
                Scheduler.written,
                "while self._held and (self._held[0].after or 0) <= self._durable:",
                "while self._held:",
            )
        ],
        violates=["Durability"],
        tests=["test_message_waits_for_its_write"],
    ),
    Bug(
        "pause_of_proposals_forgotten",
        "A request that is made during a pause is sent at its end.",
        "totora 0.2.0",
        [
            (
                Proposals.deadline,
                "if self._paused_until_ns:",
                "if self._paused_until_ns and (self.in_flight or self.waiting):",
            )
        ],
        tests=["test_cached_deadline_is_never_late"],
        unlikely="It needs a rare sequence of faults.",
    ),
)
