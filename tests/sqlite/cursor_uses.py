"""The states of a cursor and its uses, to compare `db` and connections with `sqlite3`."""

import sqlite3
from contextlib import suppress

TABLES = """
    CREATE TABLE items (id INTEGER PRIMARY KEY, name UNIQUE);
    INSERT INTO items VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd');
"""
READ, ADD = "SELECT * FROM items ORDER BY id", "INSERT INTO items (name) VALUES (?)"


def fail_within(db):
    with suppress(KeyError), db:
        db.execute(ADD, ["undone"])
        raise KeyError


def with_rows(cursor):
    cursor.row_factory = lambda cursor, row: (cursor.description[0][0], *row)
    return cursor


def before_new_factory(db):
    cursor = db.execute(READ)
    db.row_factory = None
    return cursor


def own_before_new_factory(db):
    cursor = with_rows(db.cursor())
    db.row_factory = None
    return cursor.execute(READ)


def with_later_factory(db):
    cursor, db.row_factory = db.cursor(), lambda _, row: row[0]
    return cursor.execute("SELECT 1")


def after(first, then):
    def prepare(db):
        cursor = first(db)
        with suppress(sqlite3.IntegrityError, sqlite3.OperationalError):
            then(cursor)
        return cursor

    return prepare


READING = {
    "new": lambda db: db.cursor(),
    "select": lambda db: db.execute(READ),
    "no rows": lambda db: db.execute("SELECT name FROM items WHERE id = :id", {"id": 9}),
    "partly read": after(lambda db: db.execute(READ), next),
    "own factory": lambda db: with_rows(db.execute(READ)),
    "later factory": before_new_factory,
    "own and later factory": own_before_new_factory,
    "script": lambda db: db.executescript(f"{READ}; {READ}"),
    "script after select": lambda db: db.execute(READ).executescript("SELECT 7"),
    "wrong statement": after(lambda db: db.execute(READ), lambda cursor: cursor.execute("SELECT wrong")),
    "wrong parameters": lambda db: db.execute(READ, [1]),
    "two statements": lambda db: db.execute(f"{READ}; {READ}"),
}
WRITING = {
    "insert": lambda db: db.execute(ADD, ["e"]),
    "select after insert": lambda db: db.execute(ADD, ["e"]).execute(READ),
    "update": lambda db: db.execute(ADD, ["e"]).execute("UPDATE items SET name = id WHERE id > 2"),
    "failed insert": after(lambda db: db.execute(ADD, ["e"]), lambda cursor: cursor.execute(ADD, ["e"])),
    "many": lambda db: db.executemany(ADD, iter([["e"], ["f"]])),
    "many after insert": lambda db: db.execute(ADD, ["e"]).executemany(ADD, [["f"], ["g"]]),
    "none after select": lambda db: db.execute(ADD, ["e"]).execute(READ).executemany(ADD, []),
    "failed many": after(lambda db: db.cursor(), lambda cursor: cursor.executemany(ADD, [["e"], ["e"]])),
    "writing script": lambda db: db.executescript("INSERT INTO items VALUES (9, 'z')"),
    "undone block": lambda db: (fail_within(db), db.execute(ADD, ["e"]).execute(READ))[1],
}
if sqlite3.sqlite_version_info >= (3, 35):
    WRITING["returning"] = after(lambda db: db.execute(f"{ADD} RETURNING id", ["e"]), list)
STATES = READING | WRITING

USES = {
    "arraysize": lambda c: (c.arraysize, setattr(c, "arraysize", 3), c.fetchmany()),
    "close": lambda c: c.close(),
    "connection": lambda c: c.connection.execute("SELECT 1").fetchall(),
    "description": lambda c: c.description,
    "execute": lambda c: c.execute("SELECT 2").fetchall(),
    "executemany": lambda c: c.executemany(ADD, []) is c,
    "executescript": lambda c: c.executescript("SELECT 2") is c,
    "fetchall": lambda c: c.fetchall(),
    "fetchmany": lambda c: (c.fetchmany(), c.fetchmany(size=2)),
    "fetchone": lambda c: c.fetchone(),
    "lastrowid": lambda c: c.lastrowid,
    "row_factory": lambda c: (c.row_factory is sqlite3.Row, setattr(c, "row_factory", None), c.fetchone()),
    "rowcount": lambda c: c.rowcount,
    "setinputsizes": lambda c: c.setinputsizes([1]),
    "setoutputsize": lambda c: c.setoutputsize(1),
    "__next__": lambda c: (next(c, "end"), list(c)),
}
WITH_WARNING = {
    *(("lastrowid", state) for state in ("script", "many", "writing script")),
    ("rowcount", "writing script"),
    ("execute", "later factory"),
    ("executemany", "later factory"),
}
UNDO = "DELETE FROM items WHERE id > 4; UPDATE items SET name = char(96 + id)"


def shown(value):
    if isinstance(value, sqlite3.Row):
        return dict(value)
    return [shown(each) for each in value] if isinstance(value, list | tuple) else value


def outcomes(db, state):
    """Those of each use of a cursor in this state, when it is open and when it is closed."""
    found = []
    for name, use in USES.items():
        for is_closed in False, True:
            if (is_closed and name.startswith("execute")) or (name, state) in WITH_WARNING:
                continue  # These give a warning, which `test_programs_of_0_8_0_get_a_warning` shows.
            factory = db.row_factory
            try:
                cursor = STATES[state](db)
                if is_closed:
                    cursor.close()
                outcome = shown(use(cursor))
                if name == "lastrowid" and state in READING:  # It depends on the earlier use of a connection.
                    outcome = outcome is None
                cursor.close()
            except sqlite3.Error as error:
                outcome = type(error)
            found.append(f"{name}, {is_closed=}: {outcome}")
            db.row_factory = factory
            if state in WRITING:
                db.executescript(UNDO)
    return found
