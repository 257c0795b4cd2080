"""Bugs in the commands, queries and snapshots of transactional classes."""

from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.classes.declaring.events import EventLog
from totora.classes.declaring.tables.store import Store
from totora.classes.declaring.timers import Timers
from totora.classes.ready_made.jobs_of_commands import put_in_transaction
from totora.classes.snapshots.tables import TableCapture
from totora.classes.store.containers.rows import Rows
from totora.classes.transactions.draft import Draft
from totora.classes.transactions.transaction import Transaction

__all__ = ["BUGS"]

SINGLE_NODE: Final = "test_single_node_has_the_effects_of_successful_commands"
MODEL: Final = "test_commands_take_effect_completely_or_not_at_all"
CHECKSUMS: Final = "test_checksums_are_right_after_abandoned_and_overlapping_snapshots"
WRONG_SUMS: Final = ("updated checksums equal those of all rows", "Equal Replicas")


def _has(*parts: str) -> tuple[str, ...]:
    return tuple(f"a replica has the {part} of the commands that have succeeded" for part in parts)


def _bug(name: str, breaks: str, mistake: Mistake, violates: tuple[str, ...], test: str = SINGLE_NODE) -> Bug:
    return Bug(
        name, breaks, "appendix/design/transactions.md", [mistake], violates, [test], workload="accounts"
    )


BUGS: Final = (
    _bug(
        "failed_command_stores_rows",
        "A command that raises an error changes no row.",
        (Transaction.run, "self.drop()", "self.writes and self.commit(self.encoded())"),
        _has("accounts", "reserve", "jobs", "events", "timers"),
    ),
    _bug(
        "row_stored_before_all_are_checked",
        "No row is stored until all rows of the command are checked.",
        (
            Draft.encoded,
            "(key, self.store.encode(key, value, checks))",
            "(key, (row := self.store.encode(key, value, checks), self.store.rows.put(key, row))[0])",
        ),
        _has("accounts", "reserve"),
    ),
    _bug(
        "key_added_at_once",
        "A failed command adds no key.",
        (Draft.add, "self._exists[key] = True", "self.store.rows.put(key, b'')"),
        ("DecodeError: Input data was truncated",),
    ),
    _bug(
        "draft_changes_stored_keys",
        "A failed command removes no key.",
        (Draft.in_order, "self._take_copy()", "pass"),
        (*_has("accounts"), "DecodeError: Input data was truncated"),
        MODEL,
    ),
    _bug(
        "table_cleared_at_once",
        "A failed command clears no table.",
        (
            Draft.clear,
            "self.is_cleared = True",
            "self.is_cleared = True; self.store.table.rows = self.rows.copy()",
        ),
        _has("accounts"),
        MODEL,
    ),
    _bug(
        "timer_set_at_once",
        "A failed command sets no timer.",
        (Timers.add, "at_commit(TimerSet(id, due_ns, call, lag_ns), self.insert, id,", "self.insert(id,"),
        (*_has("timers"), "each delayed job has one timer"),
    ),
    _bug(
        "timer_cancelled_at_once",
        "A failed command cancels no timer.",
        (
            Timers.cancel,
            "at_commit(TimerCancelled(_as_int(id)),",
            "self._remove(id); at_commit(TimerCancelled(_as_int(id)),",
        ),
        _has("timers"),
        MODEL,
    ),
    _bug(
        "event_emitted_at_once",
        "A failed command emits no event.",
        (EventLog.append, "at_commit(change, self._add_own, replica,", "self._add_own(replica,"),
        _has("events"),
    ),
    _bug(
        "job_added_at_once",
        "A failed command adds no job.",
        (
            put_in_transaction,
            "counter.last = job.id",
            "counter.last = job.id; queue.keep(job)",
        ),
        ("only the jobs that exist have used an ID",),
    ),
    _bug(
        "snapshot_sees_later_rows",
        "A snapshot has the rows of the moment at which it began.",
        (Rows.__init__, "original._token = object()", "pass"),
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
        (
            Transaction.execute,
            "result = function(*values)",
            "result = (function(*values), self.writes or self.commit(self.encoded()))[0]",
        ),
        (*_has("accounts"), "a query sees no part of a command"),
    ),
    _bug(
        "query_may_assign",
        "A query that assigns or deletes a row is refused.",
        (Store._for_change, " and transaction.writes", ""),
        (*_has("accounts"), "a query that assigns is refused"),
    ),
)
