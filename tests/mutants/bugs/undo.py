"""Bugs in `totora undo`, and in the checks of an import."""

from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.classes.declaring.tables.store import Store
from totora.classes.effects import imports
from totora.classes.transactions.draft import Draft
from totora.cli.classes.records.touches import Touches
from totora.cli.classes.records.undo_writer import UndoWriter
from totora.cli.classes.records.undoing import Undo
from totora.cli.classes.records.uniqueness import Uniqueness

__all__ = ["BUGS"]

GENERATED: Final = "test_generated_mistakes_are_undone_and_all_later_writes_are_reported"


def _bug(name: str, breaks: str, mistake: Mistake, *tests: str) -> Bug:
    return Bug(
        name,
        breaks,
        "appendix/design/transactions.md",
        [mistake],
        tests=tests,
        unlikely="Random runs undo nothing.",
    )


BUGS: Final = (
    _bug(
        "equal_assignment_is_not_noted",
        "A later assignment is a conflict, whatever its value.",
        (Draft.put, "self.assigned[key] = ", ""),
        "test_later_assignment_of_the_same_value_is_a_conflict",
        GENERATED,
    ),
    _bug(
        "deletion_of_missing_key_is_not_noted",
        "A later deletion is a conflict, even if the key was missing.",
        (Store.miss, "self.draft().miss(self.checked(key))", "pass"),
        "test_later_deletion_of_a_missing_key_is_a_conflict",
        GENERATED,
    ),
    _bug(
        "undo_keeps_added_rows",
        "An undo deletes the rows that the mistake has added.",
        (imports._write_rows, "draft.remove(key)", "pass"),
        "test_interrupted_undo_continues_and_keeps_writes_in_between",
        GENERATED,
    ),
    _bug(
        "undo_returns_to_last_mistake",
        "A record returns to its state before the first entry of the mistake.",
        (Undo._record, "earliest = touch.entry, former", "earliest = earliest or (touch.entry, former)"),
        "test_command_and_time_select_the_entries",
        GENERATED,
    ),
    _bug(
        "undone_write_is_a_conflict",
        "An undo and the writes that it has taken back cancel each other.",
        (Touches.in_effect, "limit = touch.returns_to", "limit = touch.entry"),
        "test_runs_of_a_command_are_undone_one_after_the_other",
    ),
    _bug(
        "undo_trusts_its_plan",
        "An undo writes no record that was written since its plan.",
        (UndoWriter._attempt, "self._keep(LateConflict(write, touches))", "pass"),
        "test_write_after_the_plan_stops_the_undo",
    ),
    _bug(
        "check_misses_holder_of_unique_value",
        "A dry run fails if a row of the cluster has a unique value of the file.",
        (Uniqueness._add_holders, "for key in keys", "for key in ()"),
        "test_dry_run_and_import_agree_about_duplicates",
    ),
)
