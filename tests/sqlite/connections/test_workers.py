"""Connections of threads and forked workers, within `service.testing()`."""

import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from support.waiting import HANG_S
from totora.sqlite.default import connect, service

pytestmark = pytest.mark.slow

COUNTER = "CREATE TABLE counter (value); INSERT INTO counter VALUES (0)"


def test_threads_with_their_own_connections_lose_no_update():
    def count(_):
        with closing(connect(timeout=HANG_S)) as db, db:
            db.execute("BEGIN IMMEDIATE")
            (value,) = db.execute("SELECT value FROM counter").fetchone()
            db.execute("UPDATE counter SET value = ?", [value + 1])

    with service.testing(), ThreadPoolExecutor(4) as threads:
        connect().executescript(COUNTER)
        list(threads.map(count, range(20)))
        assert connect().execute("SELECT value FROM counter").fetchall() == [(20,)]


def test_threads_that_share_a_connection_get_their_own_answers():
    def add(number):
        rows = db.execute("INSERT INTO counter VALUES (?) RETURNING value", [number]).fetchall()
        if number % 5 == 0:
            db.commit()
        return rows

    with service.testing(), ThreadPoolExecutor(4) as threads, closing(connect(check_same_thread=False)) as db:
        db.executescript(COUNTER)
        assert list(threads.map(add, range(20))) == [[(number,)] for number in range(20)]
        db.commit()
        assert connect().execute("SELECT count(*) FROM counter").fetchall() == [(21,)]


def test_connection_outlives_a_test_but_its_transaction_does_not():
    db = connect()
    with service.testing():
        db.executescript(COUNTER).execute("DELETE FROM counter")
    with service.testing():
        with pytest.raises(sqlite3.OperationalError, match="no effect"):
            db.execute("SELECT 1")
        db.rollback()
        assert db.execute("SELECT name FROM sqlite_master WHERE name NOT LIKE 'sqlite%'").fetchall() == []


FORKING = """
import os, sqlite3
from totora.sqlite.default import connect

def in_child(work):
    if not (child := os.fork()):
        work()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0

def commit_of_parent():
    try:
        db.commit()
    except sqlite3.ProgrammingError as error:
        print(error, flush=True)
    db.rollback()
    print(db.execute("SELECT count(*) FROM counter").fetchall(), flush=True)

def add(value):
    with db:
        db.execute("INSERT INTO counter VALUES (?)", [value])

db = connect(timeout=60)
db.execute("INSERT INTO counter VALUES (1)")
in_child(commit_of_parent)
db.commit()
in_child(lambda: add(2))
add(3)
"""


def test_forked_worker_can_use_the_connection_but_not_the_transaction_of_its_parent():
    with service.testing():
        connect().executescript(COUNTER)
        done = subprocess.run(
            [sys.executable, "-c", FORKING], capture_output=True, text=True, timeout=HANG_S, check=False
        )
        assert done.returncode == 0, done.stderr
        refusal, count = done.stdout.splitlines()
        assert ("parent process" in refusal, count) == (True, "[(1,)]")
        assert connect().execute("SELECT value FROM counter").fetchall() == [(0,), (1,), (2,), (3,)]


LATE_WRITER = """
import atexit, threading
from totora.sqlite.default import connect

def write():
    with connect(timeout=60) as db:
        db.execute("UPDATE counter SET value = value + 1")
"""
LATE_STARTS = {
    "atexit": "atexit.register(write)",
    "unjoined thread": "threading.Thread(target=lambda: (threading.main_thread().join(), write())).start()",
}


@pytest.mark.parametrize("start", LATE_STARTS)
def test_first_connection_works_after_the_main_thread_has_ended(start):
    with service.testing():
        connect().executescript(COUNTER)
        ended = subprocess.run(
            [sys.executable, "-c", LATE_WRITER + LATE_STARTS[start]],
            capture_output=True,
            text=True,
            timeout=HANG_S,
            check=True,
        )
        assert connect().execute("SELECT value FROM counter").fetchall() == [(1,)], ended.stderr
