"""Tests `totora recover`: a cluster of three continues with one surviving node."""

from pathlib import Path

import pytest

from support.ports import free_addresses
from tests.cli.shell import running_cluster, started, totora

pytestmark = pytest.mark.slow


def test_recover_from_single_survivor(tmp_path: Path) -> None:
    """Without --write, the command only prints what it would do.

    New nodes can join the cluster, and the old ones are rejected.
    """
    with running_cluster(tmp_path) as cluster:
        assert cluster("append", stdin="one\ntwo\nthree").code == 0
        cluster.wait_until_replicated()  # The followers may commit entries before the leader has stored them.
        leader, term = cluster.leader()
    data = cluster.data_dir(leader)
    others = [id for id in cluster.addresses if id != leader]
    result = totora("recover", "--data", data)
    assert result.code == 0
    assert result.lines[0] == (
        f"node {leader} becomes the only member of a new cluster; nodes {others[0]}, {others[1]} "
        "can join it only with an empty directory"
    )
    assert result.err == "nothing was changed: give --write to do it\n"
    (dry,) = totora("recover", "--data", data, "--json").objects
    assert (dry["written"], dry["node"], dry["others"]) == (False, leader, others)
    assert dry["term"] >= term
    ended = totora("recover", "--data", data, "--write")
    assert (ended.code, ended.err) == (0, "")
    assert ended.lines[-1].startswith(f"done: start node {leader};")
    assert "--initial-cluster-state existing" in ended.lines[-1]
    addresses = free_addresses(2)
    (host, port), (new_host, new_port) = addresses.values()
    alone = f"{leader}={host}:{port}"
    with (
        started("node", "--id", str(leader), "--nodes", alone, "--data", data),
        started(
            "node", "--id", "7", "--join", "--nodes", f"7={new_host}:{new_port}", "--data", tmp_path / "7"
        ),
    ):
        assert totora("append", "--nodes", alone, stdin="four").code == 0
        assert totora("members", "add", "--nodes", alone, "7", f"{new_host}:{new_port}").code == 0
        read = totora("log", "--nodes", f"7={new_host}:{new_port}")
        assert [line.split(maxsplit=2)[2] for line in read.lines] == ["one", "two", "three", "four"]
        (status, _) = totora("status", "--nodes", f"{alone},7={new_host}:{new_port}", "--json").objects
        assert status["cluster_id"] != dry["cluster_id"]


def test_recovery_failure_is_reported(tmp_path: Path) -> None:
    ended = totora("recover", "--data", tmp_path / "nowhere")
    assert ended.failed() == f"totora recover: {tmp_path / 'nowhere'} is not a directory"
    ended = totora("recover", "--data", tmp_path)
    assert ended.failed() == f"totora recover: {tmp_path} is not a data directory: it has no IDENTITY"
