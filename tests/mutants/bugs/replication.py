"""Bugs in AppendEntries and in what is committed (section 5.3, 5.4.2)."""

from typing import Final

from tests.mutants.bug import Bug
from totora.raft.core import heartbeat, replication
from totora.raft.core.log import RaftLog
from totora.raft.core.progress import Progress
from totora.raft.core.roles import Candidate
from totora.raft.core.state import State

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "older_term_committed_by_counting",
        "A leader counts replicas only for entries of its own term.",
        "paper 5.4.2, logcabin#44",
        [(replication.advance_commit, "and state.log.term_at(index) == state.current_term", "")],
        violates=["AdvanceCommitIndex"],
        tests=["test_5_4_2_replica_count_never_commits_an_older_term", "test_older_term_majority"],
    ),
    Bug(
        "every_append_truncates",
        "A follower removes only conflicting entries.",
        "paper 5.3, openraft 9540c904",
        [
            (
                replication._store,
                "_contains(state, batch.last_index, batch.term)",
                "batch.last_index <= state.log.base_index",
            )
        ],
        violates=["HandleAppendEntriesRequest"],
        tests=["test_duplicate_append", "test_all_properties_hold_in_random_runs"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "conflict_kept",
        "A follower removes a conflicting entry and all entries after it.",
        "paper 5.3",
        [
            (
                replication._store,
                "_contains(state, batch.last_index, batch.term)",
                "batch.last_index <= state.log.last_index",
            )
        ],
        violates=["State Machine Safety", "AppendAccepted"],
        tests=["test_5_3_receiver_3_entries_before_conflict_are_kept"],
    ),
    Bug(
        "previous_entry_not_compared",
        "A follower accepts entries only if its log contains the previous entry with the same term.",
        "paper 5.3",
        [
            (
                replication.on_append_entries,
                "not _contains(state, call.prev_log_index, call.prev_log_term)",
                "call.prev_log_index > state.log.last_index",
            )
        ],
        violates=["HandleAppendEntriesRequest"],
        tests=["test_5_3_receiver_2_previous_term_mismatch_is_rejected"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "stale_leader_heard",
        "An AppendEntries message of an earlier term is refused.",
        "paper 5.1",
        [(replication.on_append_entries, "if call.term < state.current_term:", "if False:")],
        violates=["HandleAppendEntriesRequest"],
        tests=["test_5_3_receiver_1_stale_term_is_refused"],
    ),
    Bug(
        "committed_beyond_what_was_verified",
        "A follower commits at most the entries that this message verified.",
        "databend#3914",
        [
            (
                replication.on_append_entries,
                "min(follower.leader_commit, follower.verified_index)",
                "min(follower.leader_commit, state.log.last_index)",
            )
        ],
        violates=["HandleAppendEntriesRequest"],
        tests=["test_follower_commit_bound"],
    ),
    Bug(
        "stale_ack_counted",
        "An acknowledgement of an earlier term does not count.",
        "PySyncObj",
        [(replication.on_append_accepted, "or response.term != state.current_term", "")],
        violates=["ReadIndex"],
        tests=["test_stale_ack"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "whole_log_acknowledged",
        "A follower acknowledges only the entries that this message verified.",
        "paper 5.3",
        [
            (
                replication.on_append_entries,
                "sender, verified, call.round, state.awaited_commits > 0",
                "sender, state.log.last_index, call.round, state.awaited_commits > 0",
            )
        ],
        violates=["AppendAccepted", "Durability"],
        tests=["test_5_3_empty_append_acknowledges_only_verified_prefix"],
    ),
    Bug(
        "acknowledged_before_the_sync",
        "A follower acknowledges entries after they are on stable storage.",
        "paper 5.2, Figure 2",
        [(replication.on_append_entries, "up_to=verified", "up_to=0")],
        violates=["Durability"],
        tests=["test_5_3_receiver_4_new_entries_are_appended"],
    ),
    Bug(
        "heartbeat_answered_before_its_term_is_durable",
        "A server sends a response after its term is on stable storage.",
        "paper 5.1, Figure 2",
        [(State.answer, "and self.hard_state_durable", "")],
        violates=["Durability"],
        tests=[
            "test_5_3_new_term_is_durable_before_heartbeat_response",
            "test_all_properties_hold_in_random_runs",
        ],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "leader_counts_itself_before_its_sync",
        "A leader counts itself only for entries that are on its stable storage.",
        "etcd#14370",
        [(replication.advance_commit, "state.log.durable_index", "state.log.last_index")],
        violates=["AdvanceCommitIndex"],
        tests=[
            "test_single_node_ack",
            "test_5_3_leader_counts_only_its_durable_entries",
            "test_all_properties_hold_in_random_runs",
        ],
    ),
    Bug(
        "durable_beyond_a_truncation",
        "Entries that replace truncated ones are not durable until they are written.",
        "etcd raft, `newStorageAppendRespMsg`",
        [(RaftLog.truncate_after, "self.durable_index = min(self.durable_index, index)", "pass")],
        violates=["Durability"],
        tests=["test_log_matches_list_model"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "match_index_not_reset",
        "A new leader starts with a match index of 0 for each follower.",
        "paper, Figure 2",
        [
            (
                Candidate.lead,
                "Progress(next_index=first_index, contact_ns=now)",
                "Progress(next_index=first_index, match_index=first_index - 1, contact_ns=now)",
            )
        ],
        tests=["test_5_2_next_index_starts_after_last_entry"],
    ),
    Bug(
        "match_index_of_what_was_sent",
        "The match index is the last acknowledged entry, not the last sent one.",
        "paper 5.3",
        [
            (
                replication.on_append_accepted,
                "progress.matched(response.match_index, state.now)",
                "progress.matched(max(response.match_index, progress.next_index - 1), state.now)",
            )
        ],
        violates=["AdvanceCommitIndex"],
        tests=["test_stale_ack"],
    ),
    Bug(
        "next_index_never_goes_back",
        "A leader decreases the next index until the follower's log matches.",
        "paper 5.3",
        [
            (
                replication.on_append_rejected,
                "progress.probe(min(index + 1, response.prev_log_index))",
                "progress.probe(progress.next_index)",
            )
        ],
        violates=["N steps"],
        tests=["test_5_3_failure_lowers_the_next_index_and_tries_again"],
    ),
    Bug(
        "no_op_left_out",
        "A new leader appends an empty entry of its term at once.",
        "paper 8",
        [
            (
                replication.lead,
                'append_own(state, leader, Kind.NOOP, b"" if note is None else _fitting(state, note.encode()))',
                "pass",
            )
        ],
        violates=["Unavailable: unavailable"],
        tests=[
            "test_5_4_2_new_leader_appends_an_entry_of_its_term_immediately",
            "test_all_properties_hold_in_random_runs",
        ],
    ),
    Bug(
        "response_sent_before_the_sync",
        "The persistent state is on stable storage before a server responds.",
        "paper, Figure 2",
        [(State.answer, "self.unpersisted", "None")],
        tests=[
            "test_crash_before_vote_persisted",
            "test_5_1_new_term_is_durable_before_response",
            "test_all_properties_hold_in_random_runs",
        ],
    ),
    Bug(
        "old_write_covers_new_entries",
        "A write does not count for entries that have replaced its own.",
        "etcd raft, `newStorageAppendRespMsg`",
        [(State.truncate_after, "write.last_index = min(write.last_index, index)", "pass")],
        tests=["test_append_aba"],
    ),
    Bug(
        "match_index_decreases",
        "A late response does not lower the match index.",
        "paper, Figure 2",
        [(Progress.matched, "if match_index > self.match_index:", "if True:")],
        tests=["test_match_index_never_falls_and_next_index_stays_above_it"],
    ),
    Bug(
        "heartbeat_after_entries_in_flight",
        "A heartbeat refers to an entry that the follower is known to have.",
        "thesis 10.2.2",
        [
            (
                heartbeat.send_heartbeat,
                "leader.progress[peer].match_index",
                "leader.progress[peer].next_index - 1",
            )
        ],
        tests=["test_6_4_heartbeat_carries_match_index"],
    ),
)
