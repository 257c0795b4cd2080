"""What the page "Alternatives" offers in place of the features that totora lacks."""

from contextlib import closing

import pytest

from totora import Service
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow


@pytest.mark.required
def test_trigger_collects_changes_and_built_in_modules_work():
    database = SqlDatabase()
    with Service(machine=database).testing(), closing(database.connect(timeout=60)) as db:
        db.executescript("""
            CREATE TABLE books (title);
            CREATE TABLE changes (id INTEGER PRIMARY KEY, title);
            CREATE TRIGGER added AFTER INSERT ON books
                BEGIN INSERT INTO changes (title) VALUES (new.title); END;
            INSERT INTO books VALUES ('Emma'), ('Ulysses');
            DELETE FROM changes WHERE id = 1;
            CREATE VIRTUAL TABLE texts USING fts5(body);
            INSERT INTO texts VALUES ('a long day');
            CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
            INSERT INTO boxes VALUES (7, 1, 3);
        """)
        assert db.execute("SELECT * FROM changes").fetchall() == [(2, "Ulysses")]
        assert db.execute("SELECT rowid FROM texts WHERE texts MATCH 'day'").fetchall() == [(1,)]
        assert db.execute("SELECT id FROM boxes WHERE low < 2 AND high > 2").fetchall() == [(7,)]
