"""Bugs in how the leader executes the methods of a SQLite class: one for each invariant."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.sim.workloads.sqlite_methods import ANSWERED, CHAINED, EQUAL
from totora.sim.workloads.sqlite_reports import CURRENT
from totora.sqlite.methods.proposer import Proposer
from totora.sqlite.methods.store import RecordedStore

__all__ = ["BUGS"]


def _bug(name: str, breaks: str, violates: Sequence[str], test: str, *mistakes: Mistake) -> Bug:
    return Bug(name, breaks, "design/sqlite-methods.md", mistakes, violates, [test], workload="stored")


BUGS: Final = (
    _bug(
        "group_before_the_log_is_applied",
        "A group begins only when the whole log is applied.",
        [CHAINED],
        "test_group_waits_for_the_entries_before_it",
        (Proposer._begin, "context.progress.applied_index < self._state.log.last_index", "False"),
    ),
    _bug(
        "group_of_an_earlier_term_appended",
        "A group is appended only if the term and the state are unchanged.",
        [CHAINED],
        "test_group_of_an_earlier_term_is_dropped",
        # Each of these two guards would be enough.
        (Proposer.abandon, "self._group or [], None", "self._group or [], self._group"),
        (Proposer._end, "origin != self._origin()", "(origin := self._origin()) is None"),
    ),
    _bug(
        "open_transaction_taken_for_other_entries",
        "The open transaction is committed only if exactly its entries come next.",
        [CURRENT, EQUAL],
        "test_former_leader_rolls_its_group_back",
        (RecordedStore.confirm, " and payloads == self._group", ""),
    ),
    _bug(
        "answer_from_the_own_execution",
        "The answer to a call comes from its committed entry.",
        [ANSWERED],
        "test_former_leader_rolls_its_group_back",
        (
            RecordedStore.apply_entry,
            "return msgspec.Raw",
            (
                "entry = next((own for own in map(decode_recorded, self._group) if own.call == entry.call), entry)\n"
                "    return msgspec.Raw"
            ),
        ),
    ),
)
