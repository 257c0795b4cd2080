"""A result that exceeds a message arrives whole, whichever release the client, its node and the leader have."""

import sys

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.settling import make_leader, settled
from support.waiting import HANG_S
from tests.released.release import LIVE, NODE, python
from totora import Client, Settings
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

CLIENT = f"""
import os, sys
os.environ["TOTORA_NODES"] = sys.argv[1]
from totora.sqlite.default import connect
db = connect(timeout={HANG_S})
db.execute("CREATE TABLE IF NOT EXISTS t (a)")
for first in "SELECT 1", "INSERT INTO t VALUES (1)":
    print(len(db.execute(first).execute("SELECT zeroblob(9000000) FROM (VALUES (1), (2))").fetchall()))
db.commit()
"""


@pytest.mark.parametrize("release", LIVE)
def test_large_result_is_whole_in_a_mixed_cluster(package, tmp_path):
    def outcomes(source, node):
        """Outside of a transaction and inside of one, for a client that knows only this node."""
        return python("-c", CLIENT, listed[node], cwd=tmp_path, source=source).split()

    def lead(id):
        with Client(addresses, machine=SqlDatabase(), settings=Settings(request_timeout_s=HANG_S)) as client:
            client.wait(lambda: settled(client, processes))
            client.wait(lambda: make_leader(client, id))

    old, new, addresses = 1, 2, free_addresses(2)
    listed = {id: f"{id}={host}:{port}" for id, (host, port) in addresses.items()}
    nodes = "--nodes=" + ",".join(listed.values())
    with Processes(tmp_path) as processes:
        for id, path in (old, [str(package)]), (new, []):
            words = (
                "run",
                "totora.sqlite.default:service",
                f"--id={id}",
                nodes,
                f"--data={tmp_path / str(id)}",
            )
            processes.start(id, [sys.executable, "-c", NODE.format(path), *words])
        lead(new)
        assert outcomes(package, new) == outcomes(None, old) == ["2", "2"]
        lead(old)
        assert outcomes(None, new) == ["2", "2"]
