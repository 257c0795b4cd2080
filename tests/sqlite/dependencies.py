"""What the rows of a database can depend on, if its SQLite changes."""

import sqlite3
from typing import NamedTuple

from tests.sqlite.machines import UP_TO

ROWS = 60
"""The number of rows that one write adds. Versions of SQLite compute different values for several of them."""

PRICES = f"({UP_TO.format(ROWS)} SELECT :first + n AS id, (:first + n) / 100.0 AS price FROM up)"
HALF = "round(price / 2, 2)"


class Dependency(NamedTuple):
    """A kind of rows whose values or indexes depend on the version or the build of SQLite.

    tables: the statements that create its tables.
    write: adds or changes rows. The parameter `first` is above all earlier IDs.
    read: selects what callers must get again from any SQLite, if need be through an index.
    probe: selects something that really differs between the tested versions. By default, that is `read`.
    """

    tables: tuple[str, ...]
    write: str
    read: str
    probe: str | None = None


def _computed(table, expression):
    return Dependency(
        (f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, value)",),
        f"INSERT INTO {table} SELECT id, {expression} FROM {PRICES}",
        f"SELECT * FROM {table}",
    )


def _full_text(table, module, probe):
    return Dependency(
        (f"CREATE VIRTUAL TABLE {table} USING {module}",),
        f"INSERT INTO {table} (rowid, title, rating) SELECT id, 'plum cake', price / 3 FROM {PRICES}",
        f"SELECT rowid, title, rating FROM {table} WHERE {table} MATCH 'plum' ORDER BY 1",
        probe,
    )


DEPENDENCIES = {
    "rounding": _computed("halves", HALF),
    "sums": _computed("sums", "sum(price) OVER (ORDER BY id)"),
    "floats as text": _computed("texts", "CAST(price / 3 AS TEXT)"),
    "generated columns": Dependency(
        (f"CREATE TABLE lines (id INTEGER PRIMARY KEY, price, half AS ({HALF}) STORED)",),
        f"INSERT INTO lines (id, price) SELECT * FROM {PRICES}",
        "SELECT * FROM lines",
    ),
    "defaults": Dependency(
        ("CREATE TABLE shares (id INTEGER PRIMARY KEY, share DEFAULT (CAST(1.0 / 3 AS TEXT)))",),
        f"INSERT INTO shares (id) SELECT id FROM {PRICES}",
        "SELECT * FROM shares",
    ),
    "triggers": Dependency(
        (
            "CREATE TABLE sales (id INTEGER PRIMARY KEY, price)",
            "CREATE TABLE fees (id INTEGER PRIMARY KEY, fee)",
            "CREATE TRIGGER charge AFTER INSERT ON sales BEGIN INSERT INTO fees VALUES (new.id, round(new.price / 2, 2)); END",
        ),
        f"INSERT INTO sales SELECT * FROM {PRICES}",
        "SELECT * FROM fees",
    ),
    "expression indexes": Dependency(
        ("CREATE TABLE parts (id INTEGER PRIMARY KEY, price)", f"CREATE INDEX by_half ON parts ({HALF})"),
        f"INSERT INTO parts SELECT * FROM {PRICES}",
        # Each row must be in the index under the key that the reading SQLite computes.
        "SELECT * FROM parts AS wanted WHERE id IN "
        f"(SELECT id FROM parts INDEXED BY by_half WHERE {HALF} = round(wanted.price / 2, 2)) ORDER BY id",
        f"SELECT {HALF} FROM parts",
    ),
    "FTS4": _full_text("menus", "fts4(title, rating)", "SELECT hex(root) FROM menus_segdir"),
    # With trigrams, even the number of words in a float depends on SQLite.
    "FTS5": _full_text(
        "recipes", "fts5(title, rating, tokenize = trigram)", "SELECT hex(sz) FROM recipes_docsize"
    ),
    "function of the newer version": _computed("joined", "concat(price)"),
    "syntax of Debian's build": Dependency(
        (
            "CREATE TABLE jobs (id INTEGER PRIMARY KEY)",
            f"INSERT INTO jobs {UP_TO.format(ROWS)} SELECT n FROM up",
        ),
        "DELETE FROM jobs WHERE id > -:first ORDER BY id LIMIT 1",
        "SELECT * FROM jobs",
    ),
}


def create_tables(db):
    for dependency in DEPENDENCIES.values():
        for statement in dependency.tables:
            db.execute(statement)


def write_rows(db, first):
    for dependency in DEPENDENCIES.values():
        try:
            db.execute(dependency.write, {"first": first})
        except sqlite3.OperationalError as error:
            # A build that lacks the feature refuses the statement, which then has no effect.
            if not str(error).endswith(("syntax error", "no such function: concat")):
                raise


def rows_in(db, reads):
    return {name: list(map(list, db.execute(sql))) for name, sql in reads.items()}
