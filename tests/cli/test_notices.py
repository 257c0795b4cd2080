"""A command that waits says that there is no leader, and one that succeeds causes no warning."""

import select
from contextlib import ExitStack

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import Cluster, running_cluster, started
from totora import Client, RaftError

pytestmark = pytest.mark.slow

NOTICE = "still waiting, because there is no leader"


def next_error(process, timeout_s=HANG_S):
    is_ready = select.select([process.stderr], [], [], timeout_s)[0]
    return process.stderr.readline().decode() if is_ready else ""


@pytest.mark.parametrize(
    ("node", "commands"),
    [
        ("serve", ["compare", "members remove 3", "backup {}/backup", "export -", "state"]),
        ("node", ["log", "append {}/lines"]),
        ("run", ["sql SELECT(1)"]),
    ],
    ids=["serve", "node", "run"],
)
def test_waiting_commands_say_that_there_is_no_leader(tmp_path, node, commands):
    (tmp_path / "lines").write_text("a\n")
    cluster = Cluster(tmp_path, options=["totora.sqlite.default:service"] * (node == "run"), command=node)
    with ExitStack() as stack:
        stack.callback(cluster.abandon)
        cluster.start(1)
        eventually_in_thread("the node answers", cluster.statuses)
        variables = {"TOTORA_NODES": cluster.node_list, "TMPDIR": str(tmp_path)}
        processes = {
            each: stack.enter_context(started(*each.format(tmp_path).split(), "--timeout=600", **variables))
            for each in commands
        }
        for command, process in processes.items():
            # On a slow machine, the first notice may be that no node answers.
            if NOTICE not in (first := next_error(process)):
                assert NOTICE in next_error(process), (command, first)


def test_notice_comes_only_once_the_leader_is_lost(tmp_path):
    with (
        running_cluster(tmp_path, 2) as cluster,
        started("log", "--follow", "--timeout=600", "--nodes", cluster.node_list) as process,
    ):
        assert NOTICE not in next_error(process, 7)
        cluster.kill(cluster.leader()[0])
        assert any(NOTICE in next_error(process) for _ in range(2))
        assert process.poll() is None


def test_log_makes_no_node_warn(tmp_path):
    with running_cluster(tmp_path, 1, command="serve") as cluster:
        assert cluster("log").code == 0
        assert cluster("status").code == 0
        assert "refused" not in str(cluster.events(1))
        with (
            pytest.raises(RaftError, match="another entry type"),
            Client(cluster.addresses, entry_type=int) as client,
        ):
            client.wait(client.propose, 1, timeout_s=HANG_S)
        eventually_in_thread("other refusals are logged", lambda: "refused" in str(cluster.events(1)))
