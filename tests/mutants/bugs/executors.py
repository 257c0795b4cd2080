"""Bugs in how a cluster copes with blocked SQLite methods, and with different versions of SQLite."""

from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.raft.node.health.handover import Handover
from totora.sqlite.methods.executors import Executors
from totora.sqlite.methods.revocable import RevocableConnection
from totora.state.execution.releases import Releases
from totora.state.stored.applier import StoredApplier

__all__ = ["BUGS"]


def _bug(name: str, breaks: str, mistake: Mistake, test: str) -> Bug:
    return Bug(name, breaks, "design/failover.md", [mistake], tests=[test])


BUGS: Final = (
    _bug(
        "priority_of_a_newer_engine",
        "A member with a newer SQLite than its leader does not use its priority.",
        (Handover._report_to, "self._executors.yields", "False"),
        "test_oldest_sqlite_leads_whatever_the_priorities",
    ),
    _bug(
        "newer_leader_executes",
        "A leader executes nothing while an older SQLite is about to take over.",
        (Executors._wait_for, "now_ns < until_ns", "False"),
        "test_newer_leader_executes_nothing_before_it_hands_over",
    ),
    _bug(
        "newer_leader_pauses_before_it_hands_over",
        "A leader with a newer SQLite tries to hand over as long as it holds calls back.",
        (Handover._may_try, "is_urgent or ", ""),
        "test_newer_leader_executes_nothing_however_often_it_leads",
    ),
    _bug(
        "release_draws_the_leadership_to_a_newer_engine",
        "No hand-over goes to a newer SQLite for the sake of a release.",
        (Releases._may_take_over, " and self.has_newer_sqlite(peer) is False", ""),
        "test_leadership_comes_to_rest",
    ),
    _bug(
        "endless_wait_for_an_older_engine",
        "Calls wait for an older leader only once in a term.",
        (Executors._wait_for, "now_ns < until_ns", "True"),
        "test_older_member_that_cannot_win_does_not_stop_calls",
    ),
    _bug(
        "unrepeatable_record_stops_the_node",
        "A node that cannot repeat a record keeps its vote.",
        (StoredApplier._fail_run, "isinstance(error, UnrepeatableRecord)", "False"),
        "test_two_old_followers_keep_the_log_after_they_lose_their_leader",
    ),
    _bug(
        "abandoned_method_writes",
        "An abandoned method cannot reach the database.",
        (RevocableConnection.revoke, "self._connection = None", "pass"),
        "test_blocking_methods_are_abandoned_without_an_effect",
    ),
)
