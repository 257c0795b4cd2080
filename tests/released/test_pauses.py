"""A paused transaction gives way to a writer with little time, whichever release the leader and that writer have."""

import sqlite3
import sys
from contextlib import closing

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.settling import make_leader, settled
from support.waiting import HANG_S, eventually_in_thread
from tests.released.release import LIVE, NODE, python
from totora import Client, Settings
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

CLIENT = """
import os, sys
os.environ["TOTORA_NODES"] = sys.argv[1]
from totora.sqlite.default import connect
connect(timeout=2, isolation_level=None).execute("INSERT INTO t VALUES (NULL)")
"""


@pytest.mark.parametrize("release", LIVE)
def test_paused_transaction_gives_way(package, tmp_path):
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
            if (open_s := operator.wait(operator.statuses)[leader].open_transaction_s) is None:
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
                db.execute("INSERT INTO t VALUES (NULL)")
                eventually_in_thread("the leader gets the signs of life", is_open_for_long, every_s=0.2)
                python("-c", CLIENT, listed[new], cwd=tmp_path, source=source)
                with pytest.raises(sqlite3.OperationalError, match="another writer"):
                    db.commit()
