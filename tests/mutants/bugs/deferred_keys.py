"""Bugs in the check of deferred foreign keys. Their random runs are those of a test, which has its own clients."""

from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.sqlite.methods.recording import RecordingConnection

__all__ = ["BUGS"]


def _bug(name: str, breaks: str, test: str, mistake: Mistake) -> Bug:
    tests = [test, "test_no_violation_is_committed_under_faults"]
    return Bug(name, breaks, "design/sqlite-connections.md", [mistake], tests=tests)


BUGS: Final = (
    _bug(
        "method_leaves_a_violated_key",
        "Each command leaves SQLite's count of violations at zero.",
        "test_method_must_leave_no_violation",
        (RecordingConnection.record, "raise error", "pass"),
    ),
)
