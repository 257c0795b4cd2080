"""Go programs with etcd's client library: locks, elections, transactions, and a history of operations while servers fail."""

import subprocess
from pathlib import Path

import pytest

from support.etcd import GO_CLIENTS, Cluster
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import totora
from tests.etcd.clients.servers import running_servers

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def built() -> None:
    if not GO_CLIENTS.exists():
        pytest.fail("build/etcd-clients is missing: install Go, and run tools/setup.sh etcd", pytrace=False)


@pytest.mark.parametrize(
    ("program", "printed"),
    [
        ("locks", "locks: one holder at a time\n"),
        ("elections", "elections: one leader at a time\n"),
        ("transactions", "transactions: nothing is lost\n"),
    ],
)
def test_concurrency_package(program: str, printed: str, cluster: Cluster) -> None:
    ended = subprocess.run(
        [GO_CLIENTS, program, "-endpoints", cluster.endpoints],
        capture_output=True,
        text=True,
        timeout=2 * HANG_S,
        check=False,
    )
    assert (ended.stdout, ended.stderr) == (printed, "")


def test_history_under_failures_is_linearizable(tmp_path: Path) -> None:
    """The leader is killed and started again, and then paused until there is another one. The program also checks its watches."""
    out = tmp_path / "history"
    with running_servers(tmp_path) as cluster:
        with subprocess.Popen(
            [GO_CLIENTS, "history", "-endpoints", cluster.endpoints, "-out", out],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as recording:
            try:
                _wait_for_operations(out)
                leader = cluster.wait_for_leader()
                cluster.kill(leader)
                _wait_for_operations(out)
                cluster.start(leader)
                cluster.wait_until_served()
                paused = cluster.wait_for_leader()
                with cluster.pause(paused):
                    cluster.wait_for_leader(paused)
                    _wait_for_operations(out, size_kib=8)  # Many requests wait for the paused server.
                _wait_for_operations(out)
                printed, errors = recording.communicate(timeout=HANG_S)
            finally:
                recording.kill()
        assert (recording.returncode, errors) == (0, "")
        assert printed.startswith("history: ")
    checked = totora("check-history", out)
    assert checked.out.startswith("linearizable: "), checked.out + checked.err


def _wait_for_operations(out: Path, size_kib: int = 64) -> None:
    """Wait until the file has grown by this size. An operation takes about 150 bytes."""

    def size() -> int:
        return out.stat().st_size if out.exists() else 0

    goal = size() + size_kib * 1024
    eventually_in_thread("operations are recorded", lambda: size() >= goal)
