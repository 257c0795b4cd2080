"""Bugs in the checks of a release, and in what a leader stores while the members have different releases.

Random runs have only one release, so these bugs name no property.
"""

from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.classes.effects import agreement
from totora.classes.effects.agreement import Agreement
from totora.classes.effects.catalog_changes import CatalogChanges
from totora.classes.effects.hidden_fields import HiddenFields
from totora.classes.program import release
from totora.classes.program.edits import judging, release_diff, type_diff
from totora.classes.program.edits.release_diff import ReleaseDiff
from totora.classes.program.edits.type_diff import TypeDiff
from totora.classes.program.previous_release import PreviousRelease
from totora.classes.program.usability import Usability
from totora.raft.core import versions
from totora.raft.storage.identity import DataDirectory
from totora.raft.wire import handshake, json_datagrams
from totora.schema import additions, migration_history
from totora.schema.catalog import Catalog
from totora.schema.compatibility import SchemaComparison
from totora.schema.method_matching import MethodMatching
from totora.schema.migration_history import MigrationHistory
from totora.schema.upgrade import Upgrade
from totora.sqlite.methods.store import RecordedStore
from totora.state.execution.other_releases import CallAdmission

__all__ = ["BUGS"]


def _bug(name: str, breaks: str, mistake: Mistake, test: str, source: str = "design/schemas.md") -> Bug:
    return Bug(name, breaks, source, [mistake], tests=[test])


BUGS: Final = (
    _bug(
        "host_with_other_scripts_is_admitted",
        "Nodes with SQLite methods refuse each other if their scripts in force differ.",
        (handshake.check_hello, "_script_refusal(hello, local) or ", ""),
        "test_majority_serves_right_values",
        "reference/sqlite-machine.md",
    ),
    _bug(
        "datagram_lacks_the_declarations",
        "Over UDP too, a version waits while the members' declarations differ.",
        (json_datagrams.encode_datagram, "hello.declarations,", "None,"),
        "test_version_waits_while_the_declarations_differ",
        "reference/sqlite-machine.md",
    ),
    _bug(
        "release_adds_and_lacks",
        "A release that lacks an addition of another one adds nothing itself.",
        (judging.conflicts, "if lacked and additions:", "if False:"),
        "test_release_may_lack_an_addition_only_if_it_adds_nothing",
    ),
    _bug(
        "stale_removal_of_a_field",
        "A stored field is removed only by a version that is not in force yet.",
        (TypeDiff._wrongly_dropped_fields, "0 < removals.get(field, 0) <= self._version", "False"),
        "test_removal_of_a_field_needs_a_version_that_is_not_in_force",
    ),
    _bug(
        "stale_removal_of_an_attribute",
        "A stored attribute is removed only by a version that is not in force yet.",
        (ReleaseDiff._is_gone, "<= self._version", "< self._version"),
        "test_removal_of_an_attribute_needs_a_version_that_is_not_in_force",
    ),
    _bug(
        "stale_removal_of_a_queue",
        "A queue that is in use is removed only by a version that is not in force yet.",
        (release_diff.early_removals, "is_removed(logged.version)", "is_removed(logged.version - 1)"),
        "test_removal_of_a_queue_needs_a_version_that_is_not_in_force",
    ),
    _bug(
        "required_field_may_be_lacked",
        "A release has each field with which the version in force began, or declares its removal.",
        (TypeDiff._missing_required_fields, "if self._agreed.required is None:", "if True:"),
        "test_field_of_the_first_release_is_removed_only_with_a_mark",
    ),
    _bug(
        "removed_field_returns_unmarked",
        "A new field with the name of a removed one needs a mark.",
        (TypeDiff.reused_fields, "<= self._version", "< self._version"),
        "test_name_of_a_removed_field_returns_only_with_a_mark",
    ),
    _bug(
        "narrowing_without_a_migration",
        "Only a release with a migration that has not run yet narrows the type of a row.",
        (release.Release.migrates, "each > version", "each >= version"),
        "test_type_of_a_row_narrows_only_with_a_migration",
    ),
    _bug(
        "values_of_a_dictionary_narrow",
        "A release reads every value of the agreed type of a dictionary.",
        (type_diff.unreadable_values, "narrowed(agreed, now)", "[]"),
        "test_type_of_the_values_of_a_dictionary_never_narrows",
    ),
    _bug(
        "late_mark_of_a_queue",
        "The mark of a queue that is in use names no later version than the one in force.",
        (release_diff.late_marks, ".since) > logged.version", ".since) > logged.version + 1"),
        "test_queue_in_use_gets_no_later_mark",
    ),
    _bug(
        "data_directory_not_compared",
        "A start compares the ready-made objects with those of the data directory.",
        (Usability.conflicts_at_start, ", *directory_conflicts(former, own, self.catalog, version)", ""),
        "test_data_directory_refuses_an_unmarked_counter",
    ),
    _bug(
        "migration_of_the_version_in_force",
        "A new migration has a version that is not in force yet, because it would never run otherwise.",
        (migration_history._must_have_run, "version <= in_force and", "version < in_force and"),
        "test_new_migration_needs_a_version_that_is_not_in_force",
    ),
    _bug(
        "baseline_hides_a_skipped_migration",
        "A migration that has not run is refused even if a baseline covers its version.",
        (
            MigrationHistory.skipped,
            "each.version > self._unknown_until(release)",
            "each.version > release.baseline",
        ),
        "test_migration_that_has_not_run_and_never_would_is_refused",
        "design/rules.md",
    ),
    _bug(
        "history_forgets_deleted_migrations",
        "The log remembers a migration after a baseline has deleted its code.",
        (Catalog.history_after, "if former is None:", "if True:"),
        "test_history_keeps_the_migrations_that_a_baseline_has_deleted",
        "design/rules.md",
    ),
    _bug(
        "history_never_begins",
        "A leader adds the names of its migrations to a catalog that has none.",
        (CatalogChanges._as_led, "catalog.history is None and self.knows_all", "False"),
        "test_first_leader_completes_a_catalog_without_names",
        "design/rules.md",
    ),
    _bug(
        "removal_with_an_addition_is_refused",
        "One release may remove a field of a command's record, and add another.",
        (additions._extended_records, "_adds_only_removed_fields(pair)", "False"),
        "test_record_of_a_command_loses_one_field_and_gains_another",
    ),
    _bug(
        "empty_directory_remembers_a_program",
        "A program that has stored nothing restricts no later one.",
        (DataDirectory.forget_programs, ", schemas=self.types.catalog.encode()", ""),
        "test_host_that_was_started_with_a_wrong_release_joins_with_the_right_one",
    ),
    _bug(
        "leader_overlooks_removed_fields",
        "A leader keeps the values of a removed field until that removal is in force.",
        (agreement._hidden, "if any(", "if _pending_removals(declared, version) or any("),
        "test_leader_keeps_a_removed_field_until_its_removal_is_in_force",
    ),
    _bug(
        "parameters_not_compared",
        "The parameters of a command keep their types.",
        (Upgrade._arguments, "for found in conflicts:", "for found in ():"),
        "test_parameter_keeps_its_type",
    ),
    _bug(
        "new_field_without_a_default",
        "A new field has a constant default, because stored rows lack it.",
        (SchemaComparison._added, "not field.is_needed_from(None)", "True"),
        "test_new_field_of_a_row_needs_a_default",
    ),
    _bug(
        "going_back_compared_in_reverse",
        "Going back is promised only if the previous release can read what this one stores.",
        (PreviousRelease._differences, "SchemaComparison(own, former,", "SchemaComparison(former, own,"),
        "test_going_back_is_not_promised_if_every_node_can_store_a_wider_value",
    ),
    _bug(
        "widening_before_all_members_agree",
        "A value that needs a wider type is stored only when all members have that type.",
        (Agreement._fitted, "self.do_members_agree() and ", ""),
        "test_agreed_type_widens_only_when_all_members_have_it",
    ),
    _bug(
        "widening_before_the_version",
        "A value that needs a wider type is stored only when the version of its release is in force.",
        (Agreement._fitted, "self._version < self._latest", "False"),
        "test_wider_value_waits_for_the_version_of_its_release",
    ),
    _bug(
        "additions_of_an_outnumbered_leader",
        "A leader logs its additions only if a majority is known to stay usable.",
        (
            CatalogChanges._allowed_updates,
            "self._may_add(catalog) and not is_outnumbered",
            "self._may_add(catalog)",
        ),
        "test_additions_wait_until_a_majority_is_known_to_stay_usable",
    ),
    _bug(
        "additions_become_required",
        "An addition without a mark does not keep the previous release from returning.",
        (CatalogChanges._updated, "is_required=False", "is_required=True"),
        "test_previous_release_can_return_after_additions_on_all_members",
    ),
    _bug(
        "leader_overlooks_lacked_fields",
        "A leader keeps the values of the stored fields that its release lacks.",
        (agreement._hidden, "if found.dropped.get(records[old])", "if False"),
        "test_leader_that_has_gone_back_knows_which_fields_it_must_keep",
    ),
    _bug(
        "caller_resets_a_lacked_field",
        "A record that replaces a stored one takes the values of the fields that its caller lacks.",
        (HiddenFields._completed, "sorted(names & source.used.keys())", "()"),
        "test_caller_that_lacks_a_field_does_not_reset_it",
        "design/schemas.md",
    ),
    _bug(
        "copy_is_not_reported",
        "A command is reported if it reads and deletes a record with values that a release lacks, and creates one of its class.",
        (HiddenFields.complete, "if part not in kept}", "if False}"),
        "test_leader_that_lacks_or_removes_a_field_updates_and_deletes_rows",
        "design/schemas.md",
    ),
    _bug(
        "overwritten_list_is_not_refused",
        "A command is refused if it overwrites an unread list whose records have values that its caller lacks.",
        (HiddenFields.complete, "self._require_kept_items()", "pass"),
        "test_old_caller_may_move_delete_or_overwrite_a_value",
        "design/schemas.md",
    ),
    _bug(
        "methods_are_read_by_position",
        "A command of SQLite methods runs at a leader that understands all its arguments.",
        (CallAdmission.admit, "not message.caller or", "True or"),
        "test_late_caller_of_a_release_that_was_taken_back_is_refused",
        "design/schemas.md#sqlite-methods",
    ),
    _bug(
        "result_of_a_method_is_not_checked",
        "A command of SQLite methods is undone if its caller would misread its result.",
        (MethodMatching.readable, "self.risks and", "False and"),
        "test_result_that_would_be_misread_is_refused_without_an_effect",
        "design/schemas.md#sqlite-methods",
    ),
    _bug(
        "key_keeps_the_result_of_its_first_caller",
        "An idempotency key keeps the whole result, whichever release asks first.",
        (
            RecordedStore._keep_key,
            "Outcome(entry.result,",
            'Outcome(getattr(entry, "answer", None) or entry.result,',
        ),
        "test_key_keeps_the_whole_result_whichever_release_asks_first",
        "design/schemas.md#sqlite-methods",
    ),
    _bug(
        "hold_keeps_a_level_below_the_oldest",
        "A leader appends nothing below the oldest feature level, even with a hold.",
        (versions.next_rules, "max(state.oldest_rules, ", "max(0, "),
        "test_leader_continues_an_old_log_at_the_oldest_level",
        "design/rules.md#the-oldest-level",
    ),
    _bug(
        "absent_member_keeps_a_level_below_the_oldest",
        "A leader appends nothing below the oldest feature level, even while a member is down.",
        (versions.final_rules, "max(state.oldest_rules, library_of", "max(library_of"),
        "test_leader_continues_an_old_log_at_the_oldest_level",
        "design/rules.md#the-oldest-level",
    ),
    _bug(
        "first_entry_has_a_level_below_the_oldest",
        "The first entry of a cluster has at least the oldest feature level.",
        (versions.final_rules, "max(state.oldest_rules, min(state", "max(0, min(state"),
        "test_new_cluster_appends_nothing_below_the_oldest_level",
        "design/rules.md#the-oldest-level",
    ),
)
