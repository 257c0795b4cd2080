"""PostgreSQL with Patroni and a password: it survives moves from etcd and back, and the loss of its primary and of a server."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.etcd.clients.guide import find_user_commands
from tests.etcd.clients.moving import Program, WithFiles
from tests.etcd.clients.postgresql import Databases
from tests.etcd.clients.writer import Writer

pytestmark = pytest.mark.slow


def test_no_acknowledged_row_is_lost(tmp_path: Path) -> None:
    """Move from etcd, switch over, kill the primary, start it again, kill the leader of the servers, and move back."""

    def move(program: Program) -> None:
        timeline = databases.find_timeline("db1")
        with databases.without_patroni():
            cluster.move_to(program)
            writer.wait_for_more(5)
        writer.wait_for_more(5)
        databases.check_rows(writer.acknowledged)
        assert databases.find_timeline("db1") == timeline, "the move has caused no failover"

    with ExitStack() as stack:
        cluster = stack.enter_context(WithFiles(tmp_path, "etcd"))
        for words in find_user_commands():
            cluster.etcdctl(*words)
        cluster.use_user("root", "change-this-first")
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
        series_of_etcd = cluster.find_series()

        move("totora")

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
        check_series(cluster.find_series(), series_of_etcd)

        move("etcd")


def check_series(of_totora: set[tuple[str, ...]], of_etcd: set[tuple[str, ...]]) -> None:
    """etcd has each metric that totora shows under one of its names, with the same type and labels."""
    shown_after_use = "peer_sent_failures|v3lockpb|v3electionpb"
    further = [series for series in of_totora - of_etcd if not series[0].startswith("totora_")]
    assert [series for series in further if not re.search(shown_after_use, str(series))] == []
