"""Stored logs for the rules whose old effect needs only a few calls, and the check that each rule has a stored log."""

import errno
import re
import sqlite3
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

import pytest

from tests.released.logs.stored_log import DATA, replays
from totora import (
    ConfigurationError,
    Context,
    KeyReused,
    Replicated,
    Settings,
    SqliteMachine,
    Table,
    Transactional,
    VersionTooNew,
    command,
    query,
)
from totora.rules import Rule
from totora.sim import Cluster


class Colour(StrEnum):
    RED = "red"


@dataclass
class Team:
    notes: dict[str, Any]


class Plain(Replicated):
    @command
    def count(self, sets: dict[frozenset[int], int]) -> int:
        return len(sets)

    @command
    def echo(self, value: Any) -> Any:
        return value

    @command
    def fail(self) -> None:
        raise ValueError("why")

    @command
    def fill_disk(self) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    @command
    def repeat(self) -> None:
        Context(self).every(60, self.fail)


class Rows(Transactional):
    rows: Table[int, Team]

    @command
    def store_enum(self) -> None:
        self.rows[1] = Team({"colour": Colour.RED})

    @command
    def turn_back(self) -> None:
        self.rows.page(10, before=1)

    @command
    def ask_year(self) -> int:
        return self.year.direct()

    @query
    def year(self) -> int:
        return Context(self).now.year


class Statements(SqliteMachine):
    """Each command runs the method of its name, and stores how that has ended."""

    tables = "CREATE TABLE outcomes (text); CREATE TABLE items (id)"

    def apply(self, name: str) -> None:
        try:
            outcome = repr(getattr(self, name)())
        except (sqlite3.Error, OverflowError) as error:
            outcome = type(error).__name__
        self.db.execute("INSERT INTO outcomes VALUES (?)", (outcome,))

    def query(self, _: None) -> str:
        return self.db.execute("SELECT text FROM outcomes").fetchone()[0]

    def read_build(self):
        return len(self.db.execute("SELECT fts5_source_id()").fetchall())

    def repeat_after_a_drop(self):
        self.db.execute("INSERT INTO items VALUES (?)", (1,))
        self.db.execute("DROP TABLE items")
        self.db.execute("INSERT INTO items VALUES (?)", (1 << 70,))

    def close_cursor(self):
        cursor = self.db.execute("INSERT INTO items VALUES (1)")
        cursor.close()
        return cursor.lastrowid


def retry_in_another_order(plain):
    # These numbers collide in a small set, so it has the order in which they were added.
    for order in (0, 8, 16), (16, 8, 0):
        plain.count.using(key="k").wait({frozenset(order): 1})


CALLS = {
    "COMPARE_ERROR_TYPES": (Plain, lambda plain: plain.fail.wait(), ValueError),
    "LOCAL_FAILURES": (Plain, lambda plain: plain.fill_disk.wait(), OSError),
    "MARKS": (Plain, lambda plain: plain.echo.wait({"b": 2, "a": 1}), {"a": 1, "b": 2}),
    "UNORDERED_RETRIES": (Plain, retry_in_another_order, KeyReused),
    "STORED_AS_WRITTEN": (Rows, lambda rows: rows.store_enum.wait(), None),
    "QUERY_TIME": (Rows, lambda rows: rows.ask_year.wait(), ConfigurationError),
    "SCHEDULES": (Plain, lambda plain: plain.repeat.wait(), VersionTooNew),
    "PAGES_BEFORE": (Rows, lambda rows: rows.turn_back.wait(), TypeError),
    "KEYED_RESULTS": (Plain, lambda plain: plain.echo.wait({"a": 1, "b": 2}), {"a": 1, "b": 2}),
}
"""For each rule a class, its calls, and the outcome of the last one before that rule. Some rules change only its digest."""

STATEMENTS = {
    "SQLITE_BUILDS": ("read_build", "1"),
    "SQLITE_COMPILE_ERRORS": ("repeat_after_a_drop", "OverflowError"),
    "SQLITE_CURSORS": ("close_cursor", "None"),
}
"""For each rule a method of `Statements`, and its outcome before that rule."""


@pytest.mark.parametrize("rule", CALLS)
def test_call_keeps_its_outcome(rule):
    kind, call, outcome = CALLS[rule]

    @replays(rule)
    def replay(log):
        with Cluster(1, machine=kind, settings=Settings(segment_bytes=64 << 10, execute_on="all")) as cluster:
            if log.is_recording:
                replica = cluster.start().settle().attach(kind())
                with suppress(Exception):
                    call(replica)
            log.load(cluster.world, "call")
            cluster.start().settle()
            assert log.outcomes()[-1] == outcome

    replay()


@pytest.mark.parametrize("rule", STATEMENTS)
def test_statement_keeps_its_outcome(rule):
    name, outcome = STATEMENTS[rule]

    @replays(rule)
    def replay(log):
        with Cluster(1, machine=Statements) as cluster:
            if log.is_recording:
                cluster.start().apply(name)
                assert cluster.query(None) == outcome
            log.load(cluster.world, "statement")
            assert cluster.start().query(None) == outcome

    replay()


WITHOUT_LOG = {
    # These only say from which level on a command, an object or a kind of entry exists.
    *(
        "DEAD_LETTERS",
        "SKIPPED_NUMBERS",
        "ETCD_STORE",
        "CLAIMS",
        "TIMERS",
        "IMPORTS",
        "ETCD_PEER_URLS",
        "SET_ASIDE",
    ),
    *(
        "LOGGED_CATALOG",
        "PASSING_RENEWALS",
        "LARGE_IMPORTS",
        "CANCELLED_TIMERS",
        "UNCHANGED_KEYS",
        "UNDO",
        "SINGLE_WRITES",
    ),
    # These change the effect of an entry.
    *(
        "ETCD_LIMITS",
        "ETCD_ACCESS",
        "TERM_BEGINS",
        "MODEL_RESULTS",
        "TRANSACTIONS",
        "RESTORED_EVENTS",
        "EFFECTS",
    ),
    *(
        "MARKED_VALUES",
        "LATER_NUMBERS",
        "OWN_THREAD",
        "FINISHED_MIGRATIONS",
        "CHECKED_CALLS",
        "RETRIES_AFTER_ADDITIONS",
    ),
    *(
        "SQLITE_COUNTERS",
        "SQLITE_CHANGED_KEYS",
        "SQLITE_UNDONE_TABLES",
        "SQLITE_SETTINGS_TABLES",
        "SQLITE_PARAMETERS",
    ),
    "SQLITE_FALSE_NULLS",
}
"""The released rules on which no stored log of this package is shown to depend. Add no rule that changes an effect."""


def test_each_rule_has_a_stored_log_that_depends_on_it():
    sources = "".join(path.read_text() for path in Path(__file__).parents[2].glob("**/test_*.py"))
    replayed = {*re.findall(r'^@replays\("(\w+)"\)', sources, re.MULTILINE), *CALLS, *STATEMENTS}
    assert all(any(DATA.glob(f"{rule.lower()}-*")) for rule in replayed)
    assert Rule.__members__.keys() - replayed == WITHOUT_LOG
