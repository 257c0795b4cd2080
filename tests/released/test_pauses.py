"""A transaction keeps its turn through a pause only if its client, its leader and the waiting transactions have 0.11.0."""

import sqlite3
import sys
from contextlib import closing

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.settling import make_leader, settled
from support.waiting import HANG_S, eventually_in_thread
from tests.released.release import NODE, python
from totora import Client, Settings
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

CLIENT = """
import os, sqlite3, sys
os.environ["TOTORA_NODES"] = sys.argv[1]
from totora.sqlite.default import connect
paused, passing = connect(timeout=10_000), connect(timeout=10_000)
for db in paused, passing:
    db.execute("INSERT INTO t VALUES (NULL)")
passing.commit()
try:
    paused.commit()
except sqlite3.OperationalError as error:
    print(error)
"""
"""Each of its writers must get past a paused one. With the rules of 0.11.0, that would take longer than this test may."""


@pytest.mark.parametrize("release", ["024f6a9"])
def test_pause_gives_way_as_before_if_a_client_or_the_leader_is_older(release, package, tmp_path):
    old, new, addresses, database = 1, 2, free_addresses(2), SqlDatabase()
    listed = {id: f"{id}={host}:{port}" for id, (host, port) in addresses.items()}
    run = "run", "totora.sqlite.default:service", "--command-timeout=9999", f"--nodes={listed[1]},{listed[2]}"
    settings = Settings(request_timeout_s=HANG_S)
    with (
        Processes(tmp_path) as processes,
        Client(addresses, machine=SqlDatabase(), settings=settings) as operator,
        Client({old: addresses[old]}, machine=database, settings=settings),
    ):

        def is_open_for_long():
            if (open_s := operator.wait(operator.statuses)[new].open_transaction_s) is None:
                db.execute("SELECT 1")  # An overloaded host has silenced the client, so it begins again.
            return (open_s or 0) > 3

        for id, path in (old, [str(package)]), (new, []):
            own = f"--id={id}", f"--data={tmp_path / str(id)}"
            processes.start(id, [sys.executable, "-c", NODE.format(path), *run, *own])
        for leader, source in (new, package), (old, None):
            operator.wait(lambda: settled(operator, processes))
            operator.wait(make_leader, operator, leader)
            with closing(database.connect(timeout=HANG_S)) as db:
                db.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY)")
                db.execute(f"PRAGMA totora_migration = {leader == old}")  # That leader ignores it.
                db.execute("INSERT INTO t VALUES (NULL)")
                if leader == new:
                    eventually_in_thread(
                        "an old node forwards the signs of life", is_open_for_long, every_s=0.2
                    )
                assert "another writer" in python("-c", CLIENT, listed[new], cwd=tmp_path, source=source)
                with pytest.raises(sqlite3.OperationalError, match="another writer"):
                    db.commit()
