"""Real nodes are restarted in turn, as in a deploy, while several writers run short transactions."""

import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import cycle

import pytest

from support.settling import agreed_leader
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import Cluster
from totora import Client
from totora.sqlite import SqlDatabase

pytestmark = [pytest.mark.slow, pytest.mark.alone]

DEPLOYS = 20
WRITERS = 4
PAUSES_S = 0, 0.05
TABLES = "CREATE TABLE tickets (id INTEGER PRIMARY KEY); CREATE TABLE notes (ticket)"


def test_rolling_restarts_fail_no_transaction(tmp_path):
    """Each deploy restarts all three nodes, so it stops a leader at least once."""
    cluster = Cluster(tmp_path, options=["totora.sqlite.default:service"], command="run", long_timeouts=False)
    database, is_over, saved = SqlDatabase(), threading.Event(), []

    def write():
        pauses_s = cycle(PAUSES_S)
        with closing(database.connect(timeout=HANG_S)) as db:
            while not is_over.is_set():
                # At another leader, this would fail, because a waiting writer would have taken its rowid.
                with db:
                    ticket = db.execute("INSERT INTO tickets DEFAULT VALUES").lastrowid
                    time.sleep(next(pauses_s))
                    db.execute("INSERT INTO notes VALUES (?)", (ticket,))
                saved.append(ticket)

    def wait_for_nodes_and_commits(writers):
        eventually_in_thread(
            "all nodes follow one leader",
            lambda: agreed_leader(cluster.statuses(), cluster.addresses),
            every_s=0.05,
        )
        goal = len(saved) + WRITERS
        eventually_in_thread(
            "transactions commit", lambda: len(saved) >= goal or any(each.done() for each in writers)
        )
        for writer in writers:
            if writer.done():
                writer.result()

    try:
        cluster.start()
        with Client(cluster.addresses, machine=database), ThreadPoolExecutor(WRITERS) as threads:
            _, first_term = cluster.leader()
            database.connect(timeout=HANG_S).executescript(TABLES)
            writers = [threads.submit(write) for _ in range(WRITERS)]
            try:
                wait_for_nodes_and_commits(writers)
                for id in DEPLOYS * list(cluster.addresses):
                    assert cluster.signal(id, signal.SIGTERM) == 0
                    cluster.start(id)
                    wait_for_nodes_and_commits(writers)
            finally:
                is_over.set()
            for writer in writers:
                writer.result()
            assert cluster.leader()[1] >= first_term + DEPLOYS
            stored = database.connect().execute("SELECT ticket FROM notes ORDER BY ticket")
            assert [ticket for (ticket,) in stored] == sorted(saved)
    finally:
        cluster.abandon()
