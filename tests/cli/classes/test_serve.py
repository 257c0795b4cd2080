"""Tests `totora serve`, and the commands `kv`, `lock`, `elect` and `once` that use it."""

import json
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import Cluster, Ended, running_cluster, started, totora

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("served"), command="serve") as cluster:
        yield cluster


def ask(cluster: Cluster, *words: str | Path, stdin: str = "") -> Ended:
    return totora(*words, stdin=stdin, TOTORA_NODES=cluster.node_list)


def written(file: Path) -> list[str]:
    """Wait until the file has lines, and return them."""

    def lines() -> list[str] | None:
        return (file.read_text().splitlines() if file.exists() else []) or None

    return eventually_in_thread(f"{file.name} is written", lines)


def test_directory_that_totora_node_wrote_is_refused(tmp_path: Path) -> None:
    ((host, port),) = free_addresses(1).values()
    nodes, data = ("--nodes", f"1={host}:{port}"), tmp_path / "data"
    with started("node", "--id", "1", *nodes, "--data", data):
        assert totora("append", *nodes, stdin="text").code == 0
    assert totora("serve", "--id", "1", *nodes, "--data", data).failed() == (
        f"totora serve: {data} was not written by totora serve: start the program that wrote it, or use another directory"
    )


# -- kv


def test_keys_and_values(cluster: Cluster) -> None:
    assert ask(cluster, "kv", "put", "fruit/pear", "ripe") == Ended(0, "", "")
    assert ask(cluster, "kv", "put", "fruit/plum", "-", stdin="blue\nand\x07round").code == 0
    assert ask(cluster, "kv", "put", "fruitless", "search").code == 0
    assert ask(cluster, "kv", "get", "fruit/plum").out == "blue\nand\x07round\n"
    assert ask(cluster, "kv", "list", "fruit/").lines == [
        "fruit/pear  ripe",
        "fruit/plum  blue\\nand\\x07round",
    ]
    (found,) = ask(cluster, "kv", "get", "fruit/pear", "--json").objects
    assert (found["key"], found["value"]) == ("fruit/pear", "ripe")
    assert ask(cluster, "kv", "cas", "fruit/pear", "ripe", "eaten").code == 0
    assert (
        ask(cluster, "kv", "cas", "fruit/pear", "ripe", "eaten")
        .failed()
        .endswith("'fruit/pear' has another value")
    )
    assert ask(cluster, "kv", "cas", "fruit/pear", "", "new").failed().endswith("'fruit/pear' exists")
    assert ask(cluster, "kv", "delete", "fruit/pear").code == 0
    assert (
        ask(cluster, "kv", "delete", "fruit/pear").failed()
        == "totora kv delete: key 'fruit/pear' does not exist"
    )
    assert (
        ask(cluster, "kv", "get", "fruit/pear").failed() == "totora kv get: key 'fruit/pear' does not exist"
    )


def test_non_text_value_is_rejected(cluster: Cluster) -> None:
    refused = totora("kv", "put", "x", "-", stdin=b"ab\xff", TOTORA_NODES=cluster.node_list)
    assert refused.failed() == "totora kv put: the standard input is not UTF-8: byte 3"


def test_watch_reports_changes_and_expiry(cluster: Cluster) -> None:
    (put,) = ask(cluster, "kv", "put", "watched/a", "1", "--json").objects
    since = str(put["revision"])
    words = ("kv", "watch", "watched/", "--json", "--since", since)
    with started(*words, TOTORA_NODES=cluster.node_list) as watching:
        assert ask(cluster, "kv", "put", "other", "1").code == 0
        assert ask(cluster, "kv", "put", "watched/b", "2", "--ttl", "0.2").code == 0
        assert watching.stdout is not None
        changes = [json.loads(watching.stdout.readline()) for _ in range(2)]
        watching.send_signal(signal.SIGINT)
        assert watching.wait(HANG_S) == 130
    assert [(change["key"], change["value"]) for change in changes] == [
        ("watched/b", "2"),
        ("watched/b", None),
    ]


def test_wrong_cluster_kind_is_reported(tmp_path: Path) -> None:
    with running_cluster(tmp_path, 1) as logs:
        for words in (("kv", "get", "x"), ("lock", "x", "--", "true"), ("elect", "x", "--", "true")):
            refused = ask(logs, *words).failed()
            assert refused.endswith(
                ": this cluster has no keys and no locks: start another cluster with totora serve"
            )


# -- lock and elect


def test_command_runs_under_a_lock_and_gives_its_exit_code(cluster: Cluster, tmp_path: Path) -> None:
    """Only one command at a time holds the lock, and fencing tokens increase."""
    out = tmp_path / "out"
    holds = ("lock", "nightly", "--", "sh", "-c", f"echo $TOTORA_TOKEN >{out}; read _; exit 7")
    with started(*holds, TOTORA_NODES=cluster.node_list) as holding:
        (first,) = written(out)
        late = ask(cluster, "lock", "nightly", "--timeout", "6", "--", "true")
        assert (late.code, late.err.splitlines()[-1]) == (1, "totora lock: 'nightly' is held by others")
        assert (
            ask(cluster, "lock", "nightly", "--places", "2", "--", "true")
            .failed()
            .endswith("has 1 places, not 2")
        )
        assert holding.stdin is not None
        holding.stdin.close()
        assert holding.wait(HANG_S) == 7
    then = ask(cluster, "lock", "nightly", "--", "sh", "-c", "echo $TOTORA_TOKEN")
    assert int(then.out) > int(first)
    assert (
        ask(cluster, "lock", "nightly", "--", "nobody-has-this")
        .failed()
        .startswith("totora lock: cannot run")
    )


def test_elected_commands_run_in_turn(cluster: Cluster, tmp_path: Path) -> None:
    """SIGTERM stops the command and ends its leadership at once, so that the next candidate is elected."""

    def stand(name: str) -> tuple[str, ...]:
        return (
            "elect",
            "boss",
            "--",
            "sh",
            "-c",
            f"trap 'exit 0' TERM; echo $TOTORA_TOKEN >{tmp_path / name}; while :; do read _ || sleep 1; done",
        )

    with started(*stand("one"), TOTORA_NODES=cluster.node_list) as one:
        (first,) = written(tmp_path / "one")
        with started(*stand("two"), TOTORA_NODES=cluster.node_list) as two:
            assert two.stderr is not None
            assert two.stderr.readline() == b"totora elect: waiting to win 'boss': held by others\n"
            assert not (tmp_path / "two").exists()
            one.terminate()
            assert one.wait(HANG_S) == 143
            (second,) = written(tmp_path / "two")
            two.terminate()
            assert two.wait(HANG_S) == 143
    assert int(second) > int(first)


def test_elect_rejects_semaphore_name(cluster: Cluster, tmp_path: Path) -> None:
    out = tmp_path / "out"
    words = ("lock", "pool", "--places", "2", "--", "sh", "-c", f"echo in >{out}; read _")
    with started(*words, TOTORA_NODES=cluster.node_list) as holding:
        written(out)
        refused = ask(cluster, "elect", "pool", "--", "true")
        assert refused.failed() == "totora elect: 'pool' has 2 places, not 1"
        assert holding.stdin is not None
        holding.stdin.close()
        assert holding.wait(HANG_S) == 1, "read has met the end of its input"


def test_wait_timeout_is_explained() -> None:
    """No node answers at these addresses."""
    node_list = ",".join(f"{id}={host}:{port}" for id, (host, port) in free_addresses(2).items())
    with started("lock", "x", "--", "true", TOTORA_NODES=node_list) as waiting:
        assert waiting.stderr is not None
        assert waiting.stderr.readline().startswith(b"totora lock: waiting for 'x': no node answers")
        waiting.terminate()
        assert waiting.wait(HANG_S) == 143


def test_lost_lock_terminates_command(tmp_path: Path) -> None:
    """The cluster has failed, so the lease will expire and others could get the lock."""
    out = tmp_path / "out"
    with running_cluster(tmp_path, 1, command="serve") as alone:
        words = ("lock", "x", "--ttl", "6", "--", "sh", "-c", f"echo begun >{out}; exec sleep 600")
        with started(*words, TOTORA_NODES=alone.node_list) as holding:
            written(out)
            alone.kill(1)
            assert holding.wait(HANG_S) == 1
            assert holding.stderr is not None
            assert b"the lock 'x' was lost: the command was stopped" in holding.stderr.read()


# -- once


def once(name, script):
    """The period began an hour ago, so it does not end during the test."""
    offset_s = (int(time.time()) - 4 * 86_400 - 3_600) % (366 * 86_400)
    return "once", name, "--per", "366d", "--offset", f"{offset_s}s", "--", "sh", "-c", script


def test_once_repeats_a_command_until_it_succeeds(cluster):
    *words, _ = once("report", "")
    assert ask(cluster, *words, "exit 7") == Ended(7, "", "")
    assert ask(cluster, *words[:-2], "nobody-has-this").failed().startswith("totora once: cannot run")
    ran = ask(cluster, *words, "echo $TOTORA_PERIOD")
    assert ask(cluster, *words, "echo again") == Ended(0, "", "")
    (record,) = ask(cluster, "kv", "list", "once/report/").lines
    assert (ran.code, record.split()[0]) == (0, f"once/report/{ran.out.strip()}")


def test_once_takes_over_from_a_command_that_is_stopped(cluster, tmp_path):
    """The first command exits with 0 after the signal, which is no success."""
    *words, script = once("backup", f"trap 'exit 0' TERM; echo first >{tmp_path}/out; sleep 600 & wait")
    with started(*words, script, TOTORA_NODES=cluster.node_list) as first:
        written(tmp_path / "out")
        with started(*words, "echo second", TOTORA_NODES=cluster.node_list) as second:
            first.send_signal(signal.SIGTERM)
            assert (first.wait(HANG_S), second.wait(HANG_S)) == (143, 0)
            assert second.stdout.read() == b"second\n"


@pytest.mark.parametrize("options", ["--per 1", "--per 0s", "--per 367d", "--per 1h --offset 1h"])
def test_once_refuses_a_wrong_period(cluster, options):
    refused = ask(cluster, "once", "x", *options.split(), "--", "true")
    assert refused.code == 2
    assert ("--offset" if "--offset" in options else "--per") in refused.err.splitlines()[-1]
