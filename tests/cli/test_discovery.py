"""Tests `totora node --discover` with the same options for all hosts, while processes start, fail and lose their disks."""

import json
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.waiting import eventually_in_thread
from tests.cli.shell import Cluster, totora
from totora.types import NodeId

pytestmark = pytest.mark.slow


class Discovering(Cluster):
    """A cluster of `count` nodes. The first three found it. Each node also gets its ID and address, because they share a host."""

    def __init__(self, folder: Path, count: int = 4) -> None:
        super().__init__(folder, count)
        self.names = ",".join(f"{host}:{port}" for host, port in list(self.addresses.values())[:3])

    def others(self, id: NodeId) -> list[str]:
        host, port = self.addresses[id]
        who = ["--id", str(id), "--advertise", f"{host}:{port}"]
        return ["--discover", self.names, "--expect", "3", *who]

    def roles(self) -> dict[NodeId, str]:
        ended = totora("members", "list", "--nodes", self.node_list, "--json")
        (record,) = ended.objects
        return {member["id"]: member["role"] for member in record["members"]}

    def append(self, line: str) -> None:
        assert totora("append", "--nodes", self.node_list, stdin=f"{line}\n").code == 0

    def log(self) -> list[str]:
        return [record["value"] for record in totora("log", "--nodes", self.node_list, "--json").objects]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Discovering]:
    cluster = Discovering(tmp_path)
    try:
        yield cluster
        cluster.stop()
    finally:
        cluster.abandon()


def test_three_nodes_bootstrap_and_fourth_waits(cluster: Discovering) -> None:
    """Node 2 is killed and restarted while the nodes wait for node 3."""
    cluster.start(1, 2)
    host, port = cluster.addresses[3]
    two = f"2 of 3 nodes are here (1, 2); {host}:{port}: connection refused"
    for id in (1, 2):
        waits_for(cluster, id, two)
    asked = totora("status", "--nodes", cluster.node_list)
    assert f"its cluster has not begun: {two}" in asked.out
    cluster.kill(2)
    cluster.start(2, 3)
    cluster.leader()
    cluster.wait_until_replicated()
    cluster.append("begun")
    assert cluster.roles() == {1: "voter", 2: "voter", 3: "voter"}
    assert (
        json.loads((cluster.data_dir(1) / "IDENTITY").read_text().splitlines()[0])["nodes"]
        == (json.loads((cluster.data_dir(3) / "IDENTITY").read_text().splitlines()[0])["nodes"])
    )
    cluster.start(4)
    assert "belongs to a cluster" in cluster.wait_until(4, "joining")["why"]
    cluster.wait_until(4, "started")
    assert 4 not in cluster.roles()
    host, port = cluster.addresses[4]
    assert totora("members", "add", "--nodes", cluster.node_list, "4", f"{host}:{port}").code == 0
    assert cluster.roles() == dict.fromkeys((1, 2, 3, 4), "voter")
    assert cluster.log() == ["begun"]


def test_restart_refuses_wiped_node(cluster: Discovering) -> None:
    cluster.start(1, 2, 3)
    cluster.leader()
    cluster.append("before")
    cluster.wait_until_replicated()
    for id in (1, 2, 3):
        cluster.kill(id)
    cluster.start(1, 2, 3)
    cluster.leader()
    cluster.append("after")
    cluster.wait_until_replicated()
    assert cluster.log() == ["before", "after"]
    assert not any(record["event"] == "looking" for id in (1, 2, 3) for record in cluster.events(id))
    cluster.kill(2)
    shutil.rmtree(cluster.data_dir(2))
    cluster.start(2)
    assert "node 2 of the cluster that" in (why := cluster.failure(2))
    assert "remove the member and add it again" in why
    assert totora("members", "remove", "--nodes", cluster.node_list, "2").code == 0
    cluster.start(2)
    cluster.wait_until(2, "started")
    host, port = cluster.addresses[2]
    assert totora("members", "add", "--nodes", cluster.node_list, "2", f"{host}:{port}").code == 0
    assert cluster.roles() == {1: "voter", 2: "voter", 3: "voter"}
    assert cluster.log() == ["before", "after"]


def test_signal_stops_discovery(cluster: Discovering) -> None:
    cluster.start(1)
    cluster.wait_until(1, "waiting")
    assert cluster.signal(1, signal.SIGTERM) == 0
    assert cluster.stderr(1) == ""
    cluster.start(1)
    cluster.wait_until(1, "waiting")
    assert cluster.signal(1, signal.SIGINT) == 130


def waits_for(cluster: Cluster, id: NodeId, what: str) -> None:
    def has_logged() -> bool:
        return any(event.get("why") == what for event in cluster.events(id) if event["event"] == "waiting")

    eventually_in_thread(f"node {id} says: {what}", has_logged)
