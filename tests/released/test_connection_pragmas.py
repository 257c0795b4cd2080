"""`legacy_alter_table`, `recursive_triggers` and `total_changes` work with nodes and clients of both releases."""

import sys
from contextlib import closing

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.settling import make_leader, settled
from support.waiting import HANG_S
from tests.released.release import LIVE, NODE, python
from totora import Client, Settings
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

RECURSE = "INSERT INTO steps VALUES (3)"
SCRIPT = """
    PRAGMA foreign_keys = ON; PRAGMA legacy_alter_table = ON; PRAGMA recursive_triggers = ON;
    CREATE TABLE next (rest);
    CREATE VIEW total AS SELECT count(*) FROM steps;
    ALTER TABLE next RENAME TO steps;
    CREATE TRIGGER again AFTER INSERT ON steps WHEN new.rest BEGIN INSERT INTO steps VALUES (new.rest - 1); END;
"""
CLIENT = f"""
import os, sys
os.environ["TOTORA_NODES"] = sys.argv[1]
from totora.sqlite.default import connect
db = connect(timeout={HANG_S}, isolation_level=None)
db.execute("PRAGMA foreign_keys = ON").execute({RECURSE!r}).execute({RECURSE!r})
"""
"""Its first write is a transaction, and the second one a single command."""


@pytest.mark.parametrize("release", LIVE)
def test_follower_of_either_release_repeats_the_pragmas(package, tmp_path):
    old, new, addresses, database = 1, 2, free_addresses(2), SqlDatabase()
    nodes = ",".join(f"{id}={host}:{port}" for id, (host, port) in addresses.items())
    with (
        Processes(tmp_path) as processes,
        Client(addresses, machine=database, settings=Settings(request_timeout_s=HANG_S)) as client,
        closing(database.connect(timeout=HANG_S, isolation_level=None)) as db,
    ):
        for id, path in (old, [str(package)]), (new, []):
            own = f"--nodes={nodes}", f"--id={id}", f"--data={tmp_path / str(id)}"
            processes.start(
                id, [sys.executable, "-c", NODE.format(path), "run", "totora.sqlite.default:service", *own]
            )
        client.wait(lambda: settled(client, processes))
        client.wait(make_leader, client, new)
        db.executescript(SCRIPT).execute(RECURSE).execute(RECURSE)
        assert db.total_changes == 2 * 4
        python("-c", CLIENT, nodes, cwd=tmp_path, source=package)

        client.wait(make_leader, client, old)
        db.execute(RECURSE)
        client.wait(make_leader, client, new)
        assert db.execute("SELECT * FROM total").fetchall() == [(3 * 4 + 2 * 2,)]
        assert not any(each.diverged for each in client.wait(client.statuses).values())
