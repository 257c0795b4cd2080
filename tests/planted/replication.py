"""Bugs in AppendEntries and in what is committed (section 5.3, 5.4.2)."""

from __future__ import annotations

from typing import Final

from totora.core import replication
from totora.core.log import RaftLog
from totora.core.roles import Candidate
from totora.core.state import State

from .bug import Bug

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "older_term_committed_by_counting",
        "A leader counts replicas only for entries of its own term.",
        "paper 5.4.2, logcabin#44",
        [(replication.advance_commit, "and state.log.term_at(index) == state.current_term", "")],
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
    ),
    Bug(
        "stale_leader_heard",
        "An AppendEntries message of an earlier term is refused.",
        "paper 5.1",
        [(replication.on_append_entries, "if call.term < state.current_term:", "if False:")],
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
    ),
    Bug(
        "stale_ack_counted",
        "An acknowledgement of an earlier term does not count.",
        "PySyncObj",
        [(replication.on_append_accepted, "or response.term != state.current_term", "")],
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
    ),
    Bug(
        "acknowledged_before_the_sync",
        "A follower acknowledges entries after they are on stable storage.",
        "paper 5.2, Figure 2",
        [(replication.on_append_entries, "up_to=verified", "up_to=0")],
    ),
    Bug(
        "heartbeat_answered_before_its_term_is_durable",
        "A server sends a response after its term is on stable storage.",
        "paper 5.1, Figure 2",
        [(State.answer, "and self.hard_state_durable", "")],
    ),
    Bug(
        "leader_counts_itself_before_its_sync",
        "A leader counts itself only for entries that are on its stable storage.",
        "etcd#14370",
        [(replication.advance_commit, "state.log.durable_index", "state.log.last_index")],
    ),
    Bug(
        "durable_beyond_a_truncation",
        "Entries that replace truncated ones are not durable until they are written.",
        "etcd raft, `newStorageAppendRespMsg`",
        [(RaftLog.truncate_after, "self.durable_index = min(self.durable_index, index)", "pass")],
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
    ),
    Bug(
        "no_op_left_out",
        "A new leader appends an empty entry of its term at once.",
        "paper 8",
        [(replication.lead, 'append_own(state, leader, Kind.NOOP, b"")', "pass")],
    ),
)
