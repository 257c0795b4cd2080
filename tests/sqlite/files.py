"""Reads a node's database as another tool would."""

import sqlite3
from contextlib import closing

ROWS = "SELECT * FROM rows ORDER BY id"


def rows_in(directory):
    with closing(sqlite3.connect(f"{directory.as_uri()}/machine/state.sqlite?mode=ro", uri=True)) as db:
        return db.execute(ROWS).fetchall()


def damage_rows(machine, *statements):
    """Change the rows of an open `SqliteMachine` as a fault of its disk would: it notices nothing. Returns the last result."""
    store = machine._SqliteMachine__store
    with closing(sqlite3.connect(store.file.path)) as db, db:
        *_, rows = (db.execute(each).fetchall() for each in statements)
    store._accept_commits()
    return rows
