"""Tests `totora transfer` and stopping the leader: another node leads without an election timeout, and no entry is lost."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.cli.shell import Cluster, running_cluster, started, totora

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


def test_transfer_to_target(cluster: Cluster) -> None:
    """This includes a transfer to the node that already leads."""
    for target in (1, 2, 3, 3):
        assert cluster("append", stdin=f"before {target}").code == 0
        ended = cluster("transfer", "--to", str(target), "--json")
        assert (ended.code, ended.err) == (0, "")
        assert ended.objects == [{"leader": target}]
        assert cluster.statuses()[target].role == "leader"
    term = cluster.statuses()[3].term
    ended = cluster("transfer")
    assert (ended.code, ended.err) == (0, "")
    (leader, _) = cluster.leader(not_in_term=term)
    assert leader in (1, 2)
    assert ended.lines == [f"node {leader} leads"]


def test_rejected_transfer_is_reported(cluster: Cluster) -> None:
    ended = cluster("transfer", "--to", "9")
    assert ended.failed() == "totora transfer: leadership was not transferred: node 9 is no voter"
    assert ended.out == ""


def test_transfer_waits_for_a_starting_node(tmp_path: Path) -> None:
    with running_cluster(tmp_path) as cluster:
        target = cluster.leader()[0] % 3 + 1
        cluster.kill(target)
        words = "transfer", "--nodes", cluster.node_list, "--to", str(target)
        with started(*words, "--timeout=60") as waiting:
            assert totora(*words, "--timeout=1").code == 1
            cluster.start(target)
            assert waiting.communicate(timeout=90) == (f"node {target} leads\n".encode(), b"")


def test_unreachable_cluster_is_reported() -> None:
    node_list = ",".join(f"{id}={host}:{port}" for id, (host, port) in free_addresses(2).items())
    ended = totora("transfer", "--nodes", node_list, "--timeout", "1")
    assert ended.failed().startswith("totora transfer: ")
    assert "connection refused" in ended.err


def test_stopping_leader_transfers_first(tmp_path: Path) -> None:
    """The old leader starts the election, so there is no pre-vote. It becomes a follower before it stops."""
    with running_cluster(tmp_path) as cluster:
        assert cluster("append", stdin="kept").code == 0
        leader, term = cluster.leader()
        others = [id for id in cluster.addresses if id != leader]
        known = {id: len(cluster.events(id)) for id in others}
        assert cluster.signal(leader, signal.SIGTERM) == 0
        events = [record["event"] for record in cluster.events(leader)]
        assert [event for event in events if event != "link_lost"][-2:] == ["became_follower", "stopped"]
        successor, its_term = cluster.leader(not_in_term=term)
        assert its_term == term + 1
        since = [record["event"] for id in others for record in cluster.events(id)[known[id] :]]
        assert "became_pre_candidate" not in since
        assert successor in others
        assert [entry["value"] for entry in cluster("log", "--json").objects] == ["kept"]
        cluster.start(leader)
        cluster.wait_until(leader, "became_follower")


def test_node_of_the_highest_priority_leads(tmp_path: Path) -> None:
    """If another node was elected first, it transfers leadership to that node."""
    with running_cluster(tmp_path, 3, ["--priority", "{id}"], long_timeouts=False) as cluster:
        eventually_in_thread("node 3 leads", lambda: cluster.leader()[0] == 3 or None)
        assert cluster("append", stdin="kept").code == 0
