"""A connection to the default service works from end to end."""

import sqlite3

import pytest

from totora.sqlite import default


def test_connection_commits_and_rolls_back():
    with default.service.testing():
        connection = default.connect()
        connection.execute("CREATE TABLE notes (id INTEGER PRIMARY KEY, text UNIQUE)")
        with connection:
            assert connection.execute("INSERT INTO notes (text) VALUES (?)", ("a",)).lastrowid == 1
            with pytest.raises(sqlite3.IntegrityError):
                connection.execute("INSERT INTO notes (text) VALUES ('a')")
            assert connection.executemany("INSERT INTO notes (text) VALUES (?)", ["b", "c"]).rowcount == 2
        connection.execute("DELETE FROM notes")
        connection.rollback()
        assert connection.execute("SELECT text FROM notes ORDER BY id").fetchall() == [("a",), ("b",), ("c",)]
        connection.close()
