"""Bugs of local reads. The check of histories in `tests/sqlite/connections/local` can run with each of them too."""

from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.sqlite.connections.client.transaction import Transaction
from totora.sqlite.connections.local.confirmer import Confirmer
from totora.sqlite.connections.local.freshness import Question


def _bug(name: str, breaks: str, test: str, mistake: Mistake) -> Bug:
    unlikely = "The simulator has no local reads."
    return Bug(name, breaks, "docs/design/local-reads.md", [mistake], tests=[test], unlikely=unlikely)


BUGS: Final = (
    _bug(
        "request_without_confirmation",
        "A request sees every write that was acknowledged before it began.",
        "test_only_a_later_read_of_a_request_misses_the_write_of_another_process",
        (Question.covers, "self.moment > first_read and ", ""),
    ),
    _bug(
        "confirmation_outlasts_own_write",
        "A process sees its own writes.",
        "test_request_sees_the_write_of_another_connection_of_its_process",
        (Question.covers, "self.last_answer is _last_answer and ", ""),
    ),
    _bug(
        "confirmation_before_applying",
        "A node confirms its file only when that has the leader's commit index.",
        "test_request_sees_the_write_of_another_connection_of_its_process",
        (Confirmer._await_index, "index <= progress.applied_index", "True"),
    ),
    _bug(
        "local_snapshot_not_compared",
        "A transaction that has begun with local reads continues only if they are unchanged.",
        "test_snapshot_continues_in_a_turn_only_if_its_reads_are_unchanged",
        (Transaction.note_local, "self._seen.append(", "sql.needs_turn and self._seen.append("),
    ),
)
