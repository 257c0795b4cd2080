"""Tests the whole demo: its output in both formats, damaged logs, signals, and that no process or file remains."""

import contextlib
import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import TOTORA, environment, python, started, totora
from tests.machinery.marks import needs_linux
from tests.machinery.programs import Program
from tests.machinery.sizes import sized
from totora import Entry
from totora.cli.demo.command import run_demo
from totora.cli.demo.logs import read_log
from totora.cli.support.exits import Failed

pytestmark = pytest.mark.slow

ENTRIES = sized(small=3_000, large=30_000)
EXPECTED_EVENTS = [
    "started",
    "elected",
    "killed",
    "took_over",
    "restarted",
    "caught_up",
    "acknowledged",
    "stopped",
    "verified",
]


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    """The parent of the demo's data directories. It must be empty at the end."""
    yield tmp_path
    assert list(tmp_path.iterdir()) == []


def demo_processes(folder: Path) -> list[int]:
    """Return the IDs of the node processes of demos that use this folder."""
    found = []
    for proc in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            if proc.name.isdigit() and str(folder).encode() in (proc / "cmdline").read_bytes():
                found.append(int(proc.name))
    return found


def test_json_output(folder: Path) -> None:
    ended = totora("demo", "--entries", str(ENTRIES), "--json", TMPDIR=str(folder))
    assert (ended.code, ended.err) == (0, ""), ended
    assert all({"event", "at_s"} <= set(event) for event in ended.objects)
    by_name = {event["event"]: event for event in ended.objects if event["event"] != "progress"}
    assert list(by_name) == EXPECTED_EVENTS
    assert (by_name["started"]["nodes"], by_name["started"]["total"]) == (3, ENTRIES)
    leader, successor = by_name["killed"]["node"], by_name["took_over"]["node"]
    assert leader == by_name["restarted"]["node"] == by_name["caught_up"]["node"]
    elections = by_name["took_over"]["term"] - by_name["elected"]["term"]
    assert leader == by_name["elected"]["node"] or elections > 1
    assert successor != leader
    assert by_name["took_over"]["term"] > by_name["elected"]["term"]
    assert by_name["took_over"]["failover_ms"] > 0
    assert ENTRIES // 2 <= by_name["killed"]["acknowledged"] < ENTRIES
    assert (
        by_name["caught_up"]["entries"] >= 0
    )  # On a busy machine, the node may have caught up before its first status.
    assert by_name["acknowledged"]["acknowledged"] == ENTRIES
    assert (by_name["verified"]["ok"], by_name["verified"]["entries"], by_name["verified"]["nodes"]) == (
        True,
        ENTRIES,
        3,
    )
    progress = [event for event in ended.objects if event["event"] == "progress"]
    assert progress
    for event in progress:
        assert {"acknowledged", "total", "lines_per_s", "nodes"} <= set(event)
        assert [node["id"] for node in event["nodes"]] == [1, 2, 3]


def test_plain_output_for_file(folder: Path) -> None:
    """The lines of this file include equal and empty ones."""
    ended = totora("demo", __file__, TMPDIR=str(folder))
    assert (ended.code, ended.err) == (0, ""), ended
    title, *lines = ended.lines
    count = len(Path(__file__).read_text().splitlines())
    assert title == f"totora demo: 3 nodes replicate {count} lines of {__file__}"
    assert all(re.match(r" *\d+\.\d\d s  ", line) for line in lines)
    patterns = [
        r"· 3 processes run",
        r"✓ node \d is elected in term \d",
        r"✗ kill -9: node \d, the leader, is dead; \d+ lines are acknowledged",
        r"✓ node \d took over in term \d+: first answer \d+ ms after the kill",
        r"· node \d is started again; its log ends at \d+",
        r"✓ node \d has caught up: \d+ entr",
        rf"· {count} of {count} lines acknowledged, in ",
        r"· all nodes are stopped",
        rf"✓ 3 logs of {count} entries are equal to each other and to the text: no acknowledged line is missing",
    ]
    output = [line for line in lines if re.search(r" s  [·✓✗] ", line)]
    assert len(output) == len(patterns)
    for line, pattern in zip(output, patterns, strict=True):
        assert re.search(pattern, line), line
    assert any("100%" in line for line in lines)


@pytest.mark.parametrize("text", ["one", "one\ntwo", "\n\n\n"])
def test_short_input(folder: Path, tmp_path_factory: pytest.TempPathFactory, text: str) -> None:
    """Some lines are always sent after the leader was killed, so that the next leader acknowledges them."""
    file = tmp_path_factory.mktemp("text") / "short"
    file.write_text(text)
    ended = totora("demo", file, "--json", TMPDIR=str(folder))
    assert (ended.code, ended.err) == (0, "")
    assert [event["event"] for event in ended.objects if event["event"] != "progress"] == EXPECTED_EVENTS


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"", "it holds no line"),
        (b"a\n\xff", "line 2 is not UTF-8: byte 1 of it is 0xff, so save the text as UTF-8"),
        (b"a\n" + b"x" * ((1 << 20) + 1), "line 2 is longer than 1,048,576 bytes"),
    ],
)
def test_invalid_input(
    folder: Path, tmp_path_factory: pytest.TempPathFactory, data: bytes, expected: str
) -> None:
    file = tmp_path_factory.mktemp("text") / "bad"
    file.write_bytes(data)
    ended = totora("demo", file, TMPDIR=str(folder))
    assert ended.failed() == f"totora demo: {file}: {expected}"
    assert ended.out == ""
    missing = file.with_name("missing")
    assert totora("demo", missing).failed() == f"totora demo: {missing}: No such file or directory"


# -- seeded bugs


Log = list[Entry[str]]


def dropped(log: Log) -> None:
    del log[40]


def swapped(log: Log) -> None:
    log[40], log[41] = (
        Entry(log[40].index, log[40].term, log[41].value),
        Entry(log[41].index, log[41].term, log[40].value),
    )


def doubled(log: Log) -> None:
    log.insert(41, log[40])


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        (dropped, "node 2, index {index}: line 41 was acknowledged and is missing: expected 'line 41'"),
        (
            swapped,
            "node 2, index {index}: not line 41, which was acknowledged: expected 'line 41', found 'line 42'",
        ),
        (doubled, "node 2, index {index}: follows index {index}: found 'line 41'"),
    ],
)
def test_wrong_log_fails_demo(
    folder: Path,
    tmp_path_factory: pytest.TempPathFactory,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    damage: Callable[[Log], None],
    expected: str,
) -> None:
    file = tmp_path_factory.mktemp("text") / "text"
    file.write_text("".join(f"line {n}\n" for n in range(1, 101)))
    index = 0

    def read(data_dir: Path) -> Log:
        nonlocal index
        log = read_log(data_dir)
        if data_dir.name == "node-2":
            index = log[40].index
            damage(log)
        return log

    monkeypatch.setattr("totora.cli.demo.command.read_log", read)
    monkeypatch.setattr("tempfile.tempdir", str(folder))
    with pytest.raises(Failed) as raised:
        run_demo(file, entries=0, as_json=False)
    finding = expected.format(index=index)
    assert str(raised.value) == f"the logs differ from the acknowledged lines: {finding}"
    output = capsys.readouterr().out
    assert f"✗ {finding}\n" in output
    assert output.endswith(f"✗ the logs differ from the acknowledged lines: {finding}\n")
    assert "verified" not in output


FAULTY_DEMO = """
import sys
from pathlib import Path
from totora.cli.demo import command as demo
from totora.cli.demo.logs import read_log
from totora.cli.main import main
demo.read_log = lambda data_dir: read_log(data_dir)[data_dir.name == "node-3":]
sys.argv = ["totora", "demo", "--json", "--entries", "100"]
main()
"""


def test_failure_exits_with_1_and_one_line(folder: Path) -> None:
    """The first line is missing on node 3."""
    ended = python("-c", FAULTY_DEMO, TMPDIR=str(folder))
    assert re.search(
        r"^totora demo: the logs differ from the acknowledged lines: node 3, index \d+: line 1 was acknowledged and is missing",
        ended.failed(),
    )
    assert ended.objects[-2]["event"] == "finding"
    verdict = ended.objects[-1]
    assert (verdict["event"], verdict["ok"]) == ("failed", False)
    assert verdict["why"].startswith("the logs differ from the acknowledged lines: node 3")


def test_unexpected_node_exit_fails_demo(folder: Path) -> None:
    with started("demo", "--json", TMPDIR=str(folder)) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        while b'"started"' not in process.stdout.readline():
            pass
        os.kill(min(demo_processes(folder)), signal.SIGKILL)
        assert process.wait(HANG_S) == 1
        words = process.stderr.read().decode()
    assert re.fullmatch(r"totora demo: node \d has ended: signal 9\n", words)


# -- ends


ENDS = [(signal.SIGINT, 130, "interrupted"), (signal.SIGTERM, 143, "terminated")]

WAITING_DEMO = """
import os, sys
from totora.cli.demo import command as demo
from totora.cli.main import main
demo.read_log = lambda data_dir, read=demo.read_log: os.read(0, 1) or read(data_dir)
sys.argv = ["totora", "demo", "--json", "--entries", "10000"]
main()
"""
"""It reads the logs only after its input is closed, so it cannot end before the first signal."""


@pytest.mark.parametrize(("number", "code", "word"), ENDS)
@pytest.mark.parametrize("act", ["progress", "killed", "stopped"])
def test_signal_leaves_no_process_and_no_directory(
    folder: Path, act: str, number: int, code: int, word: str
) -> None:
    """Repeated signals do not interrupt the clean-up."""
    with Program(["-c", WAITING_DEMO], environment(TMPDIR=str(folder))) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        while f'"event":"{act}"'.encode() not in process.stdout.readline():
            pass
        again_s, words = 0.02, b""
        for _ in range(int(HANG_S / again_s)):
            process.send_signal(number)
            with contextlib.suppress(subprocess.TimeoutExpired):
                _, words = process.communicate(timeout=again_s)
                break
        assert process.wait(HANG_S) == code
    assert words.decode() == f"totora demo: {word}; all nodes are stopped, their data is removed\n"
    assert demo_processes(folder) == []


@needs_linux("/proc")
def test_kill_9_of_the_demo_leaves_no_process(tmp_path: Path) -> None:
    """The nodes stop when their stdin is closed. Only their directories remain."""
    with started("demo", "--json", TMPDIR=str(tmp_path)) as process:
        assert process.stdout is not None
        while b'"elected"' not in process.stdout.readline():
            pass
        process.kill()
        process.wait()
    eventually_in_thread("the nodes have ended", lambda: not demo_processes(tmp_path))


def test_closed_output_pipe(folder: Path) -> None:
    command = f"{' '.join(TOTORA)} demo --entries 3000 | head -n 2"
    ended = subprocess.run(
        ["/bin/sh", "-c", command],
        capture_output=True,
        env=environment(TMPDIR=str(folder)),
        timeout=HANG_S,
        check=False,
    )
    assert (len(ended.stdout.splitlines()), ended.stderr) == (2, b"")
    eventually_in_thread(
        "the nodes have ended", lambda: not demo_processes(folder) and not list(folder.iterdir())
    )


def test_default_text_is_long_enough() -> None:
    """The text has at least 100,000 entries, from the pages and sources of this project."""
    from totora.cli.demo.command import demo
    from totora.cli.demo.text import load

    (entries,) = (option.default for option in demo.params if option.name == "entries")
    assert isinstance(entries, int)
    assert entries >= 100_000
    text = load(None, entries)
    assert len(text.lines) == entries
    assert {"# totora", "class Raft:"} <= set(text.lines)
