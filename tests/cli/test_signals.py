"""Tests that Ctrl-C and SIGTERM end every command cleanly, with one line of output."""

import fcntl
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import TOTORA, Cluster, environment, running_cluster, started
from tests.machinery.marks import needs_linux
from tests.machinery.programs import Program

pytestmark = pytest.mark.slow

SIGNALS = [(signal.SIGINT, 130, "interrupted"), (signal.SIGTERM, 143, "terminated")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("cluster"), 1) as cluster:
        cluster.wait_until_replicated()
        yield cluster


def ended(process: Program, number: signal.Signals) -> tuple[int, str]:
    """Send a signal to a command, and return its exit code and stderr."""
    process.send_signal(number)
    code = process.wait(HANG_S)
    assert process.stderr is not None
    return code, process.stderr.read().decode()


def log_ends_at(cluster: Cluster) -> int:
    return cluster.statuses()[1].commit_index


@pytest.mark.parametrize(("number", "code", "word"), SIGNALS)
def test_interrupted_append_prints_summary(
    cluster: Cluster, number: signal.Signals, code: int, word: str
) -> None:
    """The command is waiting for more input when it gets the signal. The lines that it has read are appended."""
    before = log_ends_at(cluster)
    with started("append", "--nodes", cluster.node_list) as process:
        assert process.stdin is not None
        process.stdin.write(b"a\nb\nno end yet")
        process.stdin.flush()
        eventually_in_thread("both lines appended", lambda: log_ends_at(cluster) >= before + 2)
        output = ended(process, number)
    assert output == (code, f"totora append: {word}; 2 lines appended\n")
    assert [entry["value"] for entry in cluster("log", "--json", "--from", str(before + 1)).objects] == [
        "a",
        "b",
    ]


def test_append_preserves_input_flags(cluster: Cluster) -> None:
    """Otherwise, other processes that share the descriptor, such as the shell, would find it in non-blocking mode."""
    reading, writing = os.pipe()
    before = fcntl.fcntl(reading, fcntl.F_GETFL)
    start = log_ends_at(cluster)
    command = [*TOTORA, "append", "--nodes", cluster.node_list]
    try:
        with subprocess.Popen(
            command, stdin=reading, stdout=subprocess.DEVNULL, env=environment()
        ) as process:
            try:
                os.write(writing, b"a\n")
                eventually_in_thread("the line appended", lambda: log_ends_at(cluster) > start)
                assert fcntl.fcntl(reading, fcntl.F_GETFL) == before
                os.close(writing)
                writing = -1
                assert process.wait(HANG_S) == 0
            finally:
                process.kill()
    finally:
        os.close(reading)
        if writing >= 0:
            os.close(writing)


def test_interrupted_append_prints_json_summary(cluster: Cluster) -> None:
    before = log_ends_at(cluster)
    with started("append", "--json", "--nodes", cluster.node_list) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(b"a\n")
        process.stdin.flush()
        eventually_in_thread("the line appended", lambda: log_ends_at(cluster) >= before + 1)
        code, _ = ended(process, signal.SIGINT)
        summary = process.stdout.read()
    assert code == 130
    assert b'"appended":1,"unknown":0,' in summary


def test_append_under_load_accounts_for_every_line(cluster: Cluster) -> None:
    """The command waits for the outcome of requests in flight, so that no outcome is unknown."""
    before = log_ends_at(cluster)
    with ExitStack() as stack:
        process = stack.enter_context(started("append", "--nodes", cluster.node_list))
        numbers = stack.enter_context(subprocess.Popen(["seq", "0", "999999999"], stdout=process.stdin))
        stack.callback(numbers.kill)
        eventually_in_thread("it has begun", lambda: log_ends_at(cluster) > before + 1_000)
        code, words = ended(process, signal.SIGINT)
    assert code == 130
    after = log_ends_at(cluster)
    assert words == f"totora append: interrupted; {after - before:,} lines appended\n"
    last = cluster("log", "--json", "--from", str(after)).objects[0]
    assert last["value"] == str(after - before - 1), "the first lines of the input, without a gap"


@pytest.mark.parametrize(("number", "code", "word"), SIGNALS)
@pytest.mark.parametrize("words", [["log"], ["log", "--json"]])
@needs_linux("/proc")
def test_log_exits_with_blocked_output(
    cluster: Cluster, words: list[str], number: signal.Signals, code: int, word: str
) -> None:
    """The command is blocked while it writes to a full pipe, so its event loop does not run."""
    if log_ends_at(cluster) < 10_000:
        assert cluster("append", stdin="x\n" * 10_000).code == 0
    with started(*words, "--nodes", cluster.node_list) as process:
        assert process.stdout is not None
        process.stdout.readline()
        state = Path(f"/proc/{process.pid}/wchan")
        eventually_in_thread("the pipe is full", lambda: "pipe" in state.read_text())
        assert ended(process, number) == (code, f"totora log: {word}\n")


@pytest.mark.parametrize(("number", "code", "word"), SIGNALS)
def test_status_does_not_wait_for_silent_nodes(number: signal.Signals, code: int, word: str) -> None:
    """The address accepts connections and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(HANG_S)
        nodes = f"1=127.0.0.1:{server.getsockname()[1]}"
        with started("status", "--nodes", nodes, "--timeout", "600") as process:
            connection, _ = server.accept()
            with connection:
                assert ended(process, number) == (code, f"totora status: {word}\n")


@pytest.mark.parametrize("options", [[], ["--json"]])
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 0)])
def test_node_shuts_down_cleanly(
    tmp_path: Path, options: list[str], number: signal.Signals, code: int
) -> None:
    """SIGTERM is the usual way to stop a node, so it is a success. The node prints no errors."""
    cluster = Cluster(tmp_path, 1)
    words = ["node", "--id", "1", "--nodes", cluster.node_list, "--data", str(cluster.data_dir(1)), *options]
    with started(*words) as process:
        output = process.stdout if options else process.stderr
        assert output is not None
        first = output.readline()
        assert (b'"event":"started"' if options else b"listens on 127.0.0.1:") in first
        process.send_signal(number)
        assert process.wait(HANG_S) == code
        lines = output.read().splitlines()
        assert process.stderr is not None
        assert process.stderr.read() == b""
    assert (b'"event":"stopped"' if options else b" node 1 has stopped") in lines[-1]
    assert not [line for line in lines if b"Traceback" in line]


def test_node_tolerates_unread_output(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 1)
    with started(
        "node", "--id", "1", "--nodes", cluster.node_list, "--data", ":memory:", "--json"
    ) as process:
        assert process.stdout is not None
        assert b"started" in process.stdout.readline()
        process.stdout.close()
        assert cluster("append", "--json", stdin="goes on").objects[0]["appended"] == 1
        assert ended(process, signal.SIGTERM) == (0, "")


AS_PROCESS_1 = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child"]


def needs_pid_namespace(test):
    works = shutil.which("unshare") and not subprocess.call(
        [*AS_PROCESS_1, "true"], stderr=subprocess.DEVNULL
    )
    return test if works else pytest.mark.lacks("the right to create a PID namespace")(test)


@needs_pid_namespace
@pytest.mark.parametrize("module", ["click", "state"])
def test_process_1_ends_at_sigterm_during_an_import(module: str, tmp_path: Path) -> None:
    """The module is a dependency of the command line, or the user's project. It discards all exceptions."""
    (tmp_path / f"{module}.py").write_text("import os\ntry: os.kill(os.getpid(), 15)\nfinally: os._exit(9)")
    node = ["state:service", "--id", "1", "--nodes", "1=127.0.0.1:7000", "--data", "data"]
    command = [*AS_PROCESS_1, *TOTORA, "run", *node]
    assert subprocess.call(command, cwd=tmp_path, env=environment(), timeout=HANG_S) == 143
