"""Tests `totora members`, `totora node --join` and the tour: members are added, moved, replaced and removed. No entry is lost."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import Cluster, running_cluster, started, totora
from totora.types import NodeId

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Run three nodes. The tests must not change them."""
    with running_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


def roles(cluster: Cluster) -> dict[NodeId, str]:
    (record,) = totora("members", "list", "--nodes", cluster.node_list, "--json").objects
    return {member["id"]: member["role"] for member in record["members"]}


def members(cluster: Cluster, *words: str) -> tuple[list[str], str]:
    """Run a command that succeeds, and return its output and what it wrote to stderr."""
    ended = totora("members", *words[:1], "--nodes", cluster.node_list, *words[1:])
    assert ended.code == 0, ended.err
    return ended.lines, ended.err


def test_list_as_text_and_json(cluster: Cluster) -> None:
    lines, summary = members(cluster, "list")
    assert (lines[0].split(), summary) == (["node", "address", "member"], "")
    host, port = cluster.addresses[1]
    assert lines[1].split() == ["1", f"{host}:{port}", "voter"]
    ended = totora("members", "list", "--nodes", cluster.node_list, "--json")
    (record,) = ended.objects
    assert (record["version"], record["is_changing"]) == (0, False)
    assert [set(member) for member in record["members"]] == [{"id", "host", "port", "role", "store_id"}] * 3


def test_addresses_that_differ_from_the_stored_ones_can_be_stored(cluster: Cluster) -> None:
    """After all nodes were started with new addresses, the cluster still has the old ones."""
    _, port = cluster.addresses[2]
    ended = totora("members", "list", "--nodes", f"2=localhost:{port}")
    assert ended.lines[-2:] == [
        "--nodes has other addresses. If the nodes have moved, store them:",
        f"totora members move 2=localhost:{port}",
    ]
    ended = totora("members", "list", "--nodes", f"2=0.0.0.0:{port}", "--insecure-plaintext")
    assert ended.code == 0
    assert "members move" not in ended.lines[-1], "no peer could call that address"


def test_change_in_effect_succeeds_with_if_needed(cluster: Cluster) -> None:
    listed = members(cluster, "list")
    address = "{}:{}".format(*cluster.addresses[2])
    for words in (
        f"add 2 {address}",
        "promote 2",
        "remove 9",
        f"replace 9 2 {address}",
        f"move 2={address}",
        "lease off",
    ):
        assert members(cluster, *words.split(), "--if-needed") == listed


def test_voter_is_demoted(tmp_path: Path) -> None:
    with running_cluster(tmp_path) as cluster:
        eventually_in_thread(
            "the demotion", lambda: not totora("members", "demote", "3", "--nodes", cluster.node_list).code
        )
        assert roles(cluster) == {1: "voter", 2: "voter", 3: "learner"}
        members(cluster, "demote", "3", "--if-needed")


def test_status_explain(cluster: Cluster) -> None:
    """If there are problems, each has its own sentence."""
    margin = "the cluster survives 1 more failure"

    def well() -> str | None:
        leader, term = cluster.leader()
        sentence = f"node {leader} leads in term {term}, linked with 3 of 3 voters; all is committed"
        ended = cluster("status", "--explain")
        assert ended.code == 0
        return sentence if ended.lines == [sentence, margin] else None

    sentence = eventually_in_thread("all is well", well)
    assert cluster("status", "--explain", "--json").objects == [{"sentences": [sentence, margin]}]
    nobody = ",".join(f"{id}={host}:{port}" for id, (host, port) in free_addresses(2).items())
    ended = totora("status", "--explain", "--nodes", nobody)
    assert ended.failed() == "totora status: no node answers"
    assert ended.lines == ["nodes 1, 2: connection refused"]


def test_leases_are_switched_on_and_off(tmp_path: Path) -> None:
    """The lease is shown by `members list` and in the status of each node."""
    with running_cluster(tmp_path) as cluster:
        lines, _ = members(cluster, "lease", "0.25")
        assert lines[-1] == "leader lease: 0.25 s"
        (record,) = totora("members", "list", "--nodes", cluster.node_list, "--json").objects
        assert record["lease_s"] == 0.25
        leases = [each["lease_s"] for each in cluster("status", "--json").objects]
        assert 0.25 in leases
        lines, _ = members(cluster, "lease", "off")
        assert not any("lease" in line for line in lines)


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["remove", "9"], "the members were not changed: node 9 is not a member"),
        (["promote", "2"], "the members were not changed: node 2 votes already"),
        (["replace", "9", "4", "127.0.0.1:4"], "the members were not changed: node 9 is not a member"),
        (["move", "9=127.0.0.1:4"], "the members were not changed: node 9 is not a member"),
        (["lease", "off"], "the members were not changed: there are no leases already"),
        (["lease", "60"], "the members were not changed: a lease is shorter than election_min_s, 6 s"),
    ],
)
def test_rejected_change_is_reported(words: list[str], why: str, cluster: Cluster) -> None:
    ended = totora("members", words[0], "--nodes", cluster.node_list, *words[1:])
    assert ended.failed() == f"totora members {words[0]}: {why}"


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["add", "4"], "Missing argument 'ADDRESS'"),
        (["add", "4", "nowhere"], "'nowhere' is not host:port"),
        (["add", "0", "127.0.0.1:4"], "0 is not in the range x>=1"),
        (["add", "4", "10.0.0.4:7000"], "10.0.0.4:7000 is not a loopback address"),
        (["move", "2=10.0.0.4:7000"], "10.0.0.4:7000 is not a loopback address"),
        (["expel", "4"], "No such command 'expel'"),
        (["lease", "0"], "0 is not between 0.001 and 1,000,000 seconds"),
        (["lease", "on"], "'on' is not a number of seconds"),
    ],
)
def test_bad_usage_exits_with_2(words: list[str], expected: str, cluster: Cluster) -> None:
    ended = totora("members", words[0], *words[1:], "--nodes", cluster.node_list)
    assert ended.code == 2
    assert expected in " ".join(ended.err.split())


def test_unreachable_cluster_is_reported() -> None:
    node_list = ",".join(f"{id}={host}:{port}" for id, (host, port) in free_addresses(2).items())
    for words in (["list"], ["remove", "2"]):
        ended = totora("members", words[0], "--nodes", node_list, "--timeout", "1", *words[1:])
        assert ended.failed().startswith(f"totora members {words[0]}: ")
        assert "connection refused" in ended.err


def test_replace_dead_member(tmp_path: Path) -> None:
    """Until the new node answers, the command reports what it is waiting for."""
    ((host, port),) = free_addresses(1).values()
    with running_cluster(tmp_path) as cluster:
        assert cluster("append", stdin="kept\nfor ever").code == 0
        leader, term = cluster.leader()
        cluster.kill(leader)
        cluster.leader(not_in_term=term)
        new = 4, f"{host}:{port}"
        early = totora(
            "members", "replace", "--nodes", cluster.node_list, "--timeout", "6", str(leader), "4", new[1]
        )
        assert early.code == 1
        assert "node 4 does not answer" in early.err
        assert early.err.splitlines()[-1].startswith("totora members replace: not done yet: ")
        assert early.err.endswith("with --join, and run this command again\n")
        words = "node", "--id", "4", "--join", "--nodes", f"4={new[1]}", "--data", str(tmp_path / "new")
        with started(*words, "--json") as node:

            def votes() -> bool:
                role = roles(cluster).get(4)
                if role == "learner":  # On a busy machine, the node may have been too slow to become a voter.
                    members(cluster, "replace", str(leader), "4", new[1])
                return role == "voter"

            eventually_in_thread("node 4 votes", votes)
            left = [id for id in cluster.addresses if id != leader]
            eventually_in_thread("the old member has left", lambda: leader not in roles(cluster))
            assert roles(cluster) == dict.fromkeys((*left, 4), "voter")
            absent = "{}:{}".format(*free_addresses(1)[1])
            _, progress = members(cluster, "add", "5", absent, "--learner")  # It is printed after a second.
            assert progress in (
                "",
                f"node 5 does not answer at {absent}: is it reachable, and started with --join?\n",
            )
            assert roles(cluster)[5] == "learner"
            members(cluster, "remove", "5")
            members(cluster, "remove", str(left[0]))
            assert cluster.wait_until(left[0], "removed")["remedy"] == "stop this node, or add it again"
            status = cluster("status", "--json").objects
            removed = next(record for record in status if record["id"] == left[0])
            assert removed["member"] is None
            assert "was removed from the cluster" in removed["why"]
            assert "no member" in cluster("status").out
            read = cluster("log")
            assert [line.split(maxsplit=2)[2] for line in read.lines] == ["kept", "for ever"]
            node.terminate()
            assert node.wait(HANG_S) == 0


def test_member_changes_its_host_by_remove_and_add(tmp_path: Path) -> None:
    """The guide advises this, and so does `replace` with the same ID. The old directory is refused afterwards."""
    address = "{}:{}".format(*free_addresses(1)[1])
    with running_cluster(tmp_path) as cluster:
        assert cluster("append", stdin="kept").code == 0
        assert totora("members", "replace", "2", "2", address, "--nodes", cluster.node_list).failed() == (
            "totora members replace: the members were not changed: node 2 cannot replace itself: "
            "if it has lost its data, remove it, and then add it again"
        )
        members(cluster, "remove", "2")
        cluster.kill(2)
        with started("node", "--id", "2", "--join", "--nodes", f"2={address}", "--data", tmp_path / "new"):
            members(cluster, "add", "2", address)
            assert roles(cluster) == dict.fromkeys((1, 2, 3), "voter")
            assert "kept" in totora("log", "--nodes", f"2={address}").out
            cluster.start(2)
            cluster.wait_until(2, "started")
            assert cluster.statuses()[2].leader is None
            assert cluster("append", stdin="later").code == 0
            assert "later" in totora("log", "--nodes", f"2={address}").out


def test_node_of_another_cluster_cannot_join(tmp_path: Path) -> None:
    """This happens if each node was first started with itself as the only member."""
    ((host, port),) = free_addresses(1).values()
    alone = ("--nodes", f"2={host}:{port}", "--data", tmp_path / "alone")
    with running_cluster(tmp_path, 1) as cluster, started("node", "--id", "2", *alone) as node:
        assert node.stderr is not None
        assert any(b"became the leader" in line for line in node.stderr)
        words = ("members", "add", "2", f"{host}:{port}", "--timeout", "8")
        ended = totora(*words, TOTORA_NODES=cluster.node_list)
    assert ended.code == 1
    assert "node 2 belongs to another cluster: start it with --join and an empty directory\n" in ended.err
