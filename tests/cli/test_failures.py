"""Tests that a failed command exits with code 1 and prints the reason as one line on stderr."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import run
from tests.cli.shell import Cluster, Ended, running_cluster, started, totora
from tests.machinery.nodes import QUICK
from totora import Node, Settings
from totora.types import format_address

pytestmark = pytest.mark.slow

# -- no cluster


@pytest.fixture
def nobody() -> str:
    return ",".join(f"{id}={host}:{port}" for id, (host, port) in free_addresses(2).items())


def test_append_without_nodes(nobody: str) -> None:
    ended = totora("append", "--nodes", nobody, "--timeout", "0.5", stdin="a\nb\nc")
    assert ended.out == ""
    assert ended.failed() == (
        "totora append: lines 1 to 2: no answer in time: no node answers (nodes 1, 2: connection refused); "
        "nothing was appended"
    )


def test_log_without_nodes(nobody: str) -> None:
    ended = totora("log", "--nodes", nobody, "--timeout", "0.5")
    assert ended.out == ""
    assert ended.failed() == (
        "totora log: no answer in time: no node answers (nodes 1, 2: connection refused)"
    )


def test_status_without_nodes(nobody: str) -> None:
    ended = totora("status", "--nodes", nobody)
    assert ended.failed() == "totora status: no node answers"
    assert [row.split()[2] for row in ended.lines[1:3]] == ["unreachable", "unreachable"]
    assert ended.lines[-1] == "nodes 1, 2: connection refused"
    ended = totora("status", "--json", "--nodes", nobody)
    assert ended.failed() == "totora status: no node answers"
    assert [(node["id"], node["error"]) for node in ended.objects] == [
        (1, "connection refused"),
        (2, "connection refused"),
    ]


# -- no leader


@pytest.fixture(scope="module")
def leaderless(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Run one of three nodes."""
    cluster = Cluster(tmp_path_factory.mktemp("leaderless"))
    try:
        cluster.start(1)
        cluster.wait_until(1, "started")
        yield cluster
        cluster.stop()
    finally:
        cluster.abandon()


def no_quorum(cluster: Cluster) -> str:
    absent = " and ".join(f"node {id} at {format_address(cluster.addresses[id])}" for id in (2, 3))
    return (
        "no quorum: 1 of 3 voters reachable from node 1, nodes 2, 3 are not; "
        f"a new cluster needs all listed nodes: start {absent}, or check the network"
    )


def test_append_without_leader(leaderless: Cluster) -> None:
    ended = leaderless("append", "--timeout", "0.5", "--json", stdin="a\nb\n")
    (summary,) = ended.objects
    assert summary["appended"] == 0
    assert ended.failed() == (
        f"totora append: lines 1 to 2: no answer in time: there is no leader: {no_quorum(leaderless)}; nothing was appended"
        + (f", the outcome of {summary['unknown']} more is unknown" if summary["unknown"] else "")
    )


def test_log_without_leader(leaderless: Cluster) -> None:
    ended = leaderless("log", "--timeout", "0.5")
    assert ended.out == ""
    assert ended.failed() == f"totora log: no answer in time: there is no leader: {no_quorum(leaderless)}"


def test_status_explains_missing_leader(leaderless: Cluster) -> None:
    """The command succeeds, because a node answers."""
    ended = leaderless("status")
    assert (ended.code, ended.err) == (0, "")
    assert ended.lines[-3:] == [
        "there is no leader",
        "nodes 2, 3: connection refused",
        f"node 1: {no_quorum(leaderless)}",
    ]
    first, *others = leaderless("status", "--json").objects
    assert (first["leader"], first["why"]) == (None, no_quorum(leaderless))
    assert {node["error"] for node in others} == {"connection refused"}


def test_append_resumes_after_election(tmp_path: Path) -> None:
    """The lines wait while only one of three nodes runs, until the others start."""
    cluster = Cluster(tmp_path, long_timeouts=False)

    def late() -> Ended:
        return cluster("append", "--json", stdin="a\nb\n")

    async def scenario() -> Ended:
        appending = asyncio.ensure_future(asyncio.to_thread(late))
        cluster.start(1)
        await asyncio.to_thread(cluster.wait_until, 1, "became_pre_candidate")
        cluster.start(2, 3)
        return await appending

    try:
        ended = run(scenario())
        # On a busy machine, the other nodes start so late that the command says why it waits.
        assert ended.code == 0
        assert all(line.startswith("still waiting, because") for line in ended.err.splitlines())
        assert ended.objects[0]["appended"] == 2
        log = cluster("log", "--json")
        assert [entry["value"] for entry in log.objects] == ["a", "b"]
        cluster.stop()
    finally:
        cluster.abandon()


# -- another cluster


def test_cluster_with_other_entry_type_is_refused() -> None:
    """Appending text would create entries that the cluster's own programs cannot decode."""
    nodes = free_addresses(1)
    host, port = nodes[1]
    node_list = f"1={host}:{port}"

    async def scenario() -> tuple[Ended, Ended, Ended]:
        async with Node(
            1, nodes, entry_type=bytes, settings=Settings(**TIMEOUTS), data_dir=":memory:"
        ) as node:
            await node.propose(b"\xff")
            append, log, status = await asyncio.gather(
                asyncio.to_thread(totora, "append", "--nodes", node_list, stdin="text"),
                asyncio.to_thread(totora, "log", "--nodes", node_list),
                asyncio.to_thread(totora, "status", "--json", "--nodes", node_list),
            )
            assert node.status().last_index == 2, "the no-op and the entry"
        return append, log, status

    append, log, status = run(scenario())
    why = "this cluster has no log of text: its nodes run totora serve, or a program of their own"
    assert append.failed() == f"totora append: line 1: {why}; nothing was appended"
    assert log.out.split() == ["2", "1", "\\xff"], "reading does no harm"
    assert status.objects[0]["role"] == "leader", "its state is the same for all"


def test_log_with_other_entry_type_is_refused(tmp_path: Path) -> None:
    nodes = free_addresses(1)
    host, port = nodes[1]

    async def scenario() -> None:
        async with Node(1, nodes, entry_type=bytes, data_dir=tmp_path, settings=QUICK) as node:
            await node.propose(b"entry")  # A directory with an empty log accepts any program.

    run(scenario())
    ended = totora("node", "--id", "1", "--nodes", f"1={host}:{port}", "--data", tmp_path)
    assert ended.failed().startswith(f"totora node: {tmp_path} was not written by totora node: ")


def test_append_stops_at_oversized_line(tmp_path: Path) -> None:
    """Under UDP, the limit is 44 KiB. The client learns this only from the response."""
    with running_cluster(tmp_path, 1, ["--transport", "udp"]) as cluster:
        ended = cluster("append", stdin=f"a\nb\n{'x' * 100_000}\nnever\n")
        failed = ended.failed()
        assert failed.startswith("totora append: line 3: a request of 100,004 bytes exceeds the limit of ")
        assert failed.endswith("; 2 lines appended")
        assert cluster("append", stdin="marker").code == 0
        assert [entry["value"] for entry in cluster("log", "--json").objects] == ["a", "b", "marker"]


# -- nodes that cannot start


def test_address_or_a_directory_in_use(tmp_path: Path) -> None:
    with running_cluster(tmp_path, 1) as cluster:
        host, port = cluster.addresses[1]
        again = cluster("node", "--id", "1", "--data", tmp_path / "other")
        assert again.failed().startswith(f"totora node: cannot listen on {host}:{port}: ")
        elsewhere = free_addresses(1)[1]
        second = totora(
            "node",
            "--id",
            "1",
            "--nodes",
            cluster.node_list,
            "--bind",
            f"{elsewhere[0]}:{elsewhere[1]}",
            "--data",
            cluster.data_dir(1),
        )
        assert str(cluster.data_dir(1)) in second.failed()


def test_invalid_data_directory(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.touch()
    ended = totora("node", "--id", "1", "--nodes", "1=127.0.0.1:1", "--data", file)
    assert str(file) in ended.failed()


def test_mismatched_member_list(tmp_path: Path) -> None:
    """This also applies before the cluster exists, because different lists could create two clusters."""
    node_list = [f"{id}={host}:{port}" for id, (host, port) in free_addresses(3).items()]
    data = tmp_path / "data"
    with started("node", "--id", "1", "--nodes", ",".join(node_list[:2]), "--data", data) as node:
        assert node.stderr is not None
        assert b"listens on" in node.stderr.readline()
    ended = totora("node", "--id", "1", "--nodes", ",".join(node_list), "--data", data)
    assert "was started with nodes 1, 2, now nodes are 1, 2, 3" in ended.failed()


def test_disk_failure_stops_node(tmp_path: Path) -> None:
    """A node does not start with a damaged log."""
    with running_cluster(tmp_path, 1) as cluster:
        assert cluster("append", stdin="x\n" * 1_000).code == 0
    segment = min(cluster.data_dir(1).glob("*.log"))
    with segment.open("r+b") as file:
        file.seek(4_200)  # This is in the first records, because the header has 4 KiB.
        file.write(b"\xff" * 64)
    ended = totora("node", "--id", "1", "--nodes", cluster.node_list, "--data", cluster.data_dir(1))
    assert str(segment) in ended.failed()
