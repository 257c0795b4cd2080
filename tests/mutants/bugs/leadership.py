"""Bugs in telling a program that its node leads."""

from typing import Final

from tests.mutants.bug import Bug
from totora.facade.leader_calls import LeaderCalls
from totora.raft.api.leadership import Leading
from totora.raft.node.leader_notices import LeaderNotices
from totora.raft.session.engine import Engine
from totora.raft.session.proposals import Proposals
from totora.sim.workloads.leader_jobs import ENDED, PRECEDES, REFUSED

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "term_used_as_token",
        "The token of a leader is higher than that of each earlier leader, also after a restore.",
        "design/snapshots.md#backups-and-recovery",
        [(LeaderNotices.review, "token = role.first_index", "token = raft.current_term")],
        violates=["a later leader has a higher token"],
        tests=["test_token_rises_after_a_restore_although_the_term_falls"],
    ),
    Bug(
        "token_from_the_start_of_the_log",
        "The token of a leader is higher than that of each earlier leader.",
        "fencing tokens",
        [(LeaderNotices.review, "token = role.first_index", "token = raft.log.base_index + 1")],
        violates=["a later leader has a higher token"],
        tests=["test_transfer_moves_the_job_and_raises_the_token"],
    ),
    Bug(
        "job_begins_at_the_election",
        "A job begins when its node has applied the entries of all earlier terms.",
        "guide/leadership.md",
        [(LeaderNotices.review, " and not self.is_catching_up", "")],
        violates=["a job begins when its node has applied the entries of all earlier terms"],
        tests=["test_job_begins_when_the_machine_has_all_earlier_commands"],
    ),
    Bug(
        "job_outlives_the_leadership",
        "A job ends with the leadership of its node.",
        "guide/leadership.md",
        [(Leading._lose, "body.cancel()", "pass")],
        violates=["a job ends with the leadership of its node"],
        tests=["test_transfer_moves_the_job_and_raises_the_token"],
    ),
    Bug(
        "quarantined_leader_runs_its_job",
        "No job acts on a state that is known to be wrong.",
        "guide/leadership.md",
        [(LeaderNotices.review, "self._serves_calls and ", "")],
        tests=["test_quarantine_ends_the_job_although_the_node_still_leads"],
        unlikely="A quarantined leader hands over at once in random runs.",
    ),
    Bug(
        "write_of_a_job_is_forwarded",
        "The writes of a job are appended only in the term of its block.",
        "guide/leadership.md",
        [
            (Engine._role_changed, "self.leading.end_leadership()", "pass"),
            (Engine._flush_to, "session is self.leading and", "False and"),
        ],
        violates=[PRECEDES],
        tests=["test_write_of_a_deposed_leader_never_reaches_its_successor"],
    ),
    Bug(
        "appended_write_of_a_job_is_refused",
        "A write that the next leader may still commit raises OutcomeUnknown.",
        "guide/leadership.md",
        [(Proposals.end_leadership, "unknown if proposal.unanswered else lost", "lost")],
        violates=[REFUSED],
        tests=["test_write_that_the_successor_commits_is_unknown_and_precedes_its_job"],
    ),
    Bug(
        "ended_block_writes",
        "A block that has ended writes nothing, even if its node still leads.",
        "guide/leadership.md",
        [(LeaderCalls._check, "lead.check()", "pass")],
        violates=[ENDED],
        tests=["test_ended_block_cannot_write_although_its_node_leads"],
    ),
)
