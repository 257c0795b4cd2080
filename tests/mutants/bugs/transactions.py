"""Bugs in the commands, queries and snapshots of transactional classes."""

from __future__ import annotations

from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.machines.builtin.jobs_of_commands import put_in_transaction
from totora.machines.containers.rows import Rows
from totora.machines.events import EventLog
from totora.machines.snapshots.tables import TableCapture
from totora.machines.tables.store import Store
from totora.machines.timers import Timers
from totora.machines.transaction import Transaction, writing

__all__ = ["BUGS"]

SINGLE_NODE: Final = "test_single_node_has_the_effects_of_successful_commands"
CHECKSUMS: Final = "test_checksums_are_right_after_abandoned_and_overlapping_snapshots"
WRONG_SUMS: Final = ("updated checksums equal those of all rows", "Equal Replicas")


def _has(*parts: str) -> tuple[str, ...]:
    return tuple(f"a replica has the {part} of the commands that have succeeded" for part in parts)


def _bug(name: str, breaks: str, mistake: Mistake, violates: tuple[str, ...], test: str = SINGLE_NODE) -> Bug:
    return Bug(name, breaks, "design/transactions.md", [mistake], violates, [test], workload="accounts")


BUGS: Final = (
    _bug(
        "failed_command_stores_rows",
        "A command that raises an error changes no row.",
        (Transaction._fail, "not self.is_atomic", "True"),
        _has("accounts", "reserve", "jobs", "events", "timers"),
    ),
    _bug(
        "row_stored_before_all_are_checked",
        "No row is stored until all rows of the command are checked.",
        (
            Transaction._store_rows,
            "encoded.append((store.rows, key, store.encode(key, value)))",
            "store.rows.put(key, store.encode(key, value))",
        ),
        _has("accounts", "reserve"),
    ),
    _bug(
        "added_key_not_undone",
        "A failed command adds no key.",
        (Store.put, "transaction.key_undo.append(partial(self.rows.remove, key))", "pass"),
        ("DecodeError: Input data was truncated",),
    ),
    _bug(
        "removed_key_not_undone",
        "A failed command removes no key.",
        (
            Store.remove,
            "transaction.key_undo.append(partial(self.rows.put, key, row))",
            "transaction.key_undo.append(partial(self.rows.put, key, row) if row == _NOT_STORED_YET else int)",
        ),
        _has("accounts"),
        "test_commands_take_effect_completely_or_not_at_all",
    ),
    _bug(
        "cleared_table_not_undone",
        "A failed command clears no table.",
        (
            Store.clear,
            "transaction.key_undo.append(partial(self.replace_rows, self.rows))",
            "transaction.key_undo.clear()",
        ),
        _has("accounts"),
        "test_commands_take_effect_completely_or_not_at_all",
    ),
    _bug(
        "timer_not_undone",
        "A failed command sets no timer.",
        (Timers.add, "transaction.undo.append(partial(self.cancel, self.last))", "pass"),
        (*_has("timers"), "each delayed job has one timer"),
    ),
    _bug(
        "timer_cancelled_at_once",
        "A failed command cancels no timer.",
        (Timers.cancel, "(transaction := current()) is not None", "(transaction := None) is not None"),
        _has("timers"),
        "test_commands_take_effect_completely_or_not_at_all",
    ),
    _bug(
        "event_not_undone",
        "A failed command emits no event.",
        (EventLog.append, "transaction.undo += events.pop, history.sizes.pop", "pass"),
        _has("events"),
    ),
    _bug(
        "job_added_at_once",
        "A failed command adds no job.",
        (
            put_in_transaction,
            "transaction.effects[queue, job.id] = partial(queue.keep if delay_ns else queue.add, job)",
            "(queue.keep if delay_ns else queue.add)(job)",
        ),
        ("only the jobs that exist have used an ID",),
    ),
    _bug(
        "snapshot_sees_later_rows",
        "A snapshot has the rows of the moment at which it began.",
        (Rows.copy, "self._token = object()", "pass"),
        (*_has("accounts"), *WRONG_SUMS),
        "test_snapshot_keeps_the_state_of_its_start_in_one_step",
    ),
    _bug(
        "changed_row_stays_in_checksum",
        "The checksums lose the former value of a changed row.",
        (TableCapture._compare, "self._removed.add(keys[at], former_rows[at])", "pass"),
        WRONG_SUMS,
        CHECKSUMS,
    ),
    _bug(
        "removed_row_stays_in_checksum",
        "The checksums lose a removed row.",
        (TableCapture._compare, "self._removed.add(key, row)", "pass"),
        WRONG_SUMS,
        CHECKSUMS,
    ),
    _bug(
        "query_stores_its_copies",
        "The changes that a query makes in place are discarded.",
        (Transaction.run, "if self.writes:", "if True:"),
        (*_has("accounts"), "a query sees no part of a command"),
    ),
    _bug(
        "query_may_assign",
        "A query that assigns or deletes a row is refused.",
        (writing, "not transaction.writes", "False"),
        (*_has("accounts"), "a query that assigns is refused"),
    ),
)
