"""Real leaders are killed while SQLAlchemy reads and writes. `pytest -s` prints the figures of the guide."""

import sqlite3
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import create_engine
from sqlalchemy.exc import OperationalError

from support.waiting import eventually_in_thread
from tests.cli.shell import Cluster
from totora import Client, OutcomeUnknown
from totora.sqlite import SqlDatabase

pytestmark = [pytest.mark.slow, pytest.mark.alone]

KILLS = 20
TABLES = {
    "own keys": "CREATE TABLE named (name TEXT PRIMARY KEY) WITHOUT ROWID",
    "rowids": "CREATE TABLE numbered (name TEXT UNIQUE)",
}


def test_killed_leaders_fail_no_read_and_lose_no_write(tmp_path):
    cluster = Cluster(tmp_path, options=["totora.sqlite.default:service"], command="run", long_timeouts=False)
    database, is_over = SqlDatabase(), threading.Event()
    engine = create_engine("sqlite+totora://", creator=lambda: database.connect(check_same_thread=False))
    counts, outcomes = Counter(), {}

    def read():
        while not is_over.is_set():
            with engine.connect() as db:
                db.exec_driver_sql("SELECT count(*) FROM named WHERE name > ?", (uuid.uuid4().hex,)).one()
            counts["reads"] += 1

    def write(kind):
        while not is_over.is_set():
            name = uuid.uuid4().hex
            try:
                with engine.begin() as db:
                    db.exec_driver_sql(f"INSERT INTO {TABLES[kind].split()[2]} VALUES (?)", (name,))
                outcomes[name] = "committed"
            except OperationalError as error:
                if error.orig.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                    raise
                outcomes[name] = str(error.orig)
            except OutcomeUnknown:
                outcomes[name] = "unknown"
            counts[kind, outcomes[name]] += 1

    def wait_for_work(workers):
        goals = {key: counts[key] + 10 for key in ("reads", *((kind, "committed") for kind in TABLES))}

        def has_advanced():
            return any(each.done() for each in workers) or all(counts[key] >= goals[key] for key in goals)

        eventually_in_thread("reads and writes succeed", has_advanced)

    try:
        cluster.start()
        with Client(cluster.addresses, machine=database), ThreadPoolExecutor(8) as threads:
            cluster.leader()
            database.connect(timeout=60).executescript(";".join(TABLES.values()))
            workers = [threads.submit(read) for _ in range(4)]
            workers += [threads.submit(write, kind) for kind in [*TABLES] * 2]
            try:
                term = 0
                for _ in range(KILLS):
                    wait_for_work(workers)
                    leader, term = cluster.leader(not_in_term=term)
                    cluster.kill(leader)
                    wait_for_work(workers)
                    cluster.start(leader)
                    cluster.wait_until(leader, "became_follower")
            finally:
                is_over.set()
            for worker in workers:
                worker.result()
            stored = database.connect().execute("SELECT * FROM named UNION ALL SELECT * FROM numbered")
            names = {name for (name,) in stored}
            engine.dispose()
    finally:
        cluster.abandon()
    print(*(f"{count:>7} {what}" for what, count in counts.items()), sep="\n")  # noqa: T201
    known = {name: outcome for name, outcome in outcomes.items() if outcome != "unknown"}
    assert names & known.keys() == {name for name, outcome in known.items() if outcome == "committed"}
