"""`totora terminate` ends the transaction of a released client for good, and either release names the lock's holder."""

import sys
from contextlib import closing

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.settling import make_leader, settled
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import totora
from tests.released.release import LIVE, NODE, python
from totora import Client, Settings
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

JOB = """
import os, pathlib, sqlite3, sys, time
source, os.environ["TOTORA_NODES"], next_step, folder = sys.argv[1:]
sys.path.insert(0, source)
from totora.sqlite.connections.client.attempt import Attempt
from totora.sqlite.default import connect
db = connect(timeout=60)
db.execute("INSERT INTO t VALUES (1)")
if next_step == "early commit":
    # The client behaves as if the entry of the termination arrived only after it has sent its commit.
    Attempt._require_command = lambda _: None
while not pathlib.Path(folder, "go").exists():
    time.sleep(0.05)
try:
    if next_step == "statement":
        db.execute("INSERT INTO t VALUES (2)")
    db.commit()
    outcome = "committed"
except sqlite3.OperationalError as error:
    outcome = str(error)
pathlib.Path(folder, "outcome").write_text(outcome)
"""

WRITER = """
import os, sqlite3, sys
os.environ["TOTORA_NODES"] = sys.argv[1]
from totora.sqlite.default import connect
try:
    connect(timeout=1).execute("INSERT INTO t VALUES (3)")
except sqlite3.OperationalError as error:
    assert str(error).startswith("database is locked"), error
else:
    raise AssertionError("it has got the lock")
"""


@pytest.mark.parametrize("release", LIVE)
def test_terminate_beside_released_nodes_and_clients(package, tmp_path):
    old, new, addresses, database = 1, 2, free_addresses(2), SqlDatabase()
    listed = {id: f"{id}={host}:{port}" for id, (host, port) in addresses.items()}
    nodes = f"--nodes={listed[old]},{listed[new]}"
    settings = Settings(request_timeout_s=HANG_S)
    with (
        Processes(tmp_path) as processes,
        Client(addresses, machine=database, settings=settings) as operator,
        closing(database.connect(timeout=HANG_S)) as db,
    ):

        def inserting_holder():
            holder = operator.wait(operator.statuses)[new].lock_holder
            return holder and holder.statement == "INSERT INTO t VALUES (?)" and holder

        for id, path in (old, [str(package)]), (new, []):
            run = "run", "totora.sqlite.default:service", "--command-timeout=9999", nodes
            own = f"--id={id}", f"--data={tmp_path / str(id)}"
            processes.start(id, [sys.executable, "-c", NODE.format(path), *run, *own])
        operator.wait(lambda: settled(operator, processes))
        operator.wait(make_leader, operator, new)
        db.execute("CREATE TABLE t (number)")

        for number, (next_step, through) in enumerate(
            [("statement", old), ("commit", new), ("early commit", old)]
        ):
            (folder := tmp_path / next_step).mkdir()
            arguments = str(package), listed[through], next_step, str(folder)
            processes.start(10 + number, [sys.executable, "-c", JOB, *arguments])
            holder = eventually_in_thread("the job has the lock", inserting_holder, every_s=0.1)
            assert (" through node 1" if through == old else " at 127.") in holder.client
            assert totora("terminate", holder.id, nodes, f"--timeout={HANG_S}").code == 0
            (folder / "go").touch()
            outcome = folder / "outcome"
            eventually_in_thread("the job has ended", lambda file=outcome: file.exists() and file.read_text())
            assert "has had no effect: it was terminated by" in outcome.read_text()
            assert db.execute("SELECT * FROM t").fetchall() == []

        for leader in new, old:
            operator.wait(make_leader, operator, leader)
            db.execute("PRAGMA totora_migration = ON")  # The transaction keeps the lock although it pauses.
            db.execute("INSERT INTO t VALUES (4)")
            python("-c", WRITER, listed[new], cwd=tmp_path, source=package if leader == new else None)
            assert "has held the write lock" in totora("status", nodes).out
            db.commit()
        assert db.execute("SELECT * FROM t").fetchall() == [(4,), (4,)]
