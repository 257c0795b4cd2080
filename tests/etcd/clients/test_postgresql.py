"""PostgreSQL with Patroni and a password: a database that survives the loss of its primary, and of the servers."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.etcd.clients.guide import find_user_commands
from tests.etcd.clients.postgresql import Databases
from tests.etcd.clients.servers import find_program, running_servers
from tests.etcd.clients.writer import Writer

pytestmark = pytest.mark.ci


def test_no_acknowledged_row_is_lost(tmp_path: Path) -> None:
    """Switch over, kill the primary, start it again, and kill the leader of the servers that Patroni uses."""
    with ExitStack() as stack:
        cluster = stack.enter_context(running_servers(tmp_path))
        etcdctl = (
            find_program("etcdctl", "etcd-client"),
            f"--endpoints={cluster.endpoints}",
            f"--dial-timeout={HANG_S}s",
            f"--command-timeout={HANG_S}s",
        )
        for words in find_user_commands():
            subprocess.run([*etcdctl, *words], check=True)
        eventually_in_thread("users are enabled", lambda: cluster.log_in("root", "change-this-first"))
        databases = Databases(cluster, tmp_path)
        for database in databases.all.values():
            stack.callback(database.kill)
        databases.all["db1"].start()
        databases.wait_for_roles(db1="leader")
        databases.all["db2"].start()
        databases.wait_for_roles(db1="leader", db2="sync_standby")
        assert databases.query("CREATE TABLE sale (number integer)") is not None
        writer = stack.enter_context(Writer(databases.insert))
        writer.wait_for_more(5)

        databases.run_patronictl("switchover", "shop", "--leader", "db1", "--candidate", "db2", "--force")
        databases.wait_for_roles(db1="sync_standby", db2="leader")
        writer.wait_for_more(5)
        databases.check_rows(writer.acknowledged)

        databases.all["db2"].kill()
        databases.wait_for_roles(db1="leader")
        writer.wait_for_more(5)
        databases.check_rows(writer.acknowledged)

        databases.all["db2"].start()
        databases.wait_for_roles(db1="leader", db2="sync_standby")

        timeline = databases.find_timeline("db1")
        leader = cluster.wait_for_leader()
        cluster.kill(leader)
        databases.wait_for_renewal()
        writer.wait_for_more(5)
        cluster.start(leader)
        cluster.wait_until_served()
        databases.wait_for_renewal()
        writer.wait_for_more(5)
        databases.check_rows(writer.acknowledged)
        databases.wait_for_roles(db1="leader", db2="sync_standby")
        assert databases.find_timeline("db1") == timeline, "no other instance became the primary"
