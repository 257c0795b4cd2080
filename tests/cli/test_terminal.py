"""Tests commands on a terminal: typed lines, the progress bar, colours and Ctrl-C."""

import io
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from rich.console import Console

from tests.cli.shell import Cluster, running_cluster
from tests.cli.terminal import terminal
from totora import Entry
from totora.cli.support.append_view import Bar, Typed

STYLE = re.compile(r"\x1b\[[0-9;]*m")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("cluster"), 1) as cluster:
        yield cluster


# -- append


@pytest.mark.slow
def test_typed_lines_are_appended_one_by_one(cluster: Cluster) -> None:
    """The command prints the index of each line, and ends with Ctrl-D. It shows no bar, which would disturb typing."""
    with terminal("append", "--nodes", cluster.node_list) as shell:
        shell.wait_for(r"each line becomes an entry; Ctrl-D ends\r\n")
        shell.keys("first\n")
        first = int(shell.wait_for(r"  index ([\d,]+)\r\n")[1].replace(",", ""))
        shell.keys("second\n")
        shell.wait_for(rf"  index {first + 1:,}\r\n")
        shell.keys("\x04")
        assert shell.end() == 0
    assert "\x1b" not in shell.shown
    assert f"2 lines appended, indexes {first:,} to {first + 1:,}, in " in shell.shown
    log = cluster("log", "--json", "--from", str(first)).objects
    assert [entry["value"] for entry in log] == ["first", "second"]


@pytest.mark.slow
def test_ctrl_c_ends_typing(cluster: Cluster) -> None:
    with terminal("append", "--nodes", cluster.node_list) as shell:
        shell.wait_for("Ctrl-D ends")
        shell.keys("only\n")
        shell.wait_for(r"index [\d,]+\r\n")
        shell.keys("\x03")
        assert shell.end() == 130
    # The terminal sends the signal first, so its echo may come after the answer.
    assert shell.shown.replace("^C", "").endswith("\r\n\r\ntotora append: interrupted; 1 line appended\r\n")


@pytest.mark.slow
def test_typed_lines_show_wait_reason(tmp_path: Path) -> None:
    nobody = Cluster(tmp_path, 1).node_list
    with terminal("append", "--nodes", nobody) as shell:
        shell.wait_for("Ctrl-D ends")
        shell.keys("into the void\n")
        shell.wait_for(r"  waiting: no node answers \(node 1: connection refused\)\r\n")
        shell.keys("\x03")
        assert shell.end() == 130
    assert "nothing was appended" in shell.shown


@pytest.mark.slow
def test_file_shows_transient_progress_bar(cluster: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "text"
    file.write_text("x\n" * 400_000)
    with terminal("append", "--nodes", cluster.node_list, file) as shell:
        shell.wait_for(r"\d+%[\x1b\[0-9m ]+[1-9][\d,]* lines  [\d,]+/s")
        assert shell.end() == 0
    assert "━" in shell.shown
    last = shell.shown.splitlines()[-1]
    assert (
        STYLE.sub("", last).startswith("400,000 lines appended, indexes ") or "400,000 lines appended" in last
    )
    assert shell.shown.count("\x1b[?25l") == shell.shown.count("\x1b[?25h"), "the cursor is there again"


@pytest.mark.slow
def test_ctrl_c_clears_progress_bar(cluster: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "text"
    file.write_text("x\n" * 5_000_000)
    with terminal("append", "--nodes", cluster.node_list, file) as shell:
        shell.wait_for(r"[1-9][\d,]* lines  [\d,]+/s")
        shell.keys("\x03")
        assert shell.end() == 130
    late = r"(, the outcome of [\d,]+ more is unknown)?"
    assert re.search(rf"totora append: interrupted; [\d,]+ lines appended{late}\r\n$", shell.shown)
    assert shell.shown.count("\x1b[?25l") == shell.shown.count("\x1b[?25h")


def bar(width: int, size_bytes: int | None, why: str | None = None) -> list[str]:
    """Return the text of a progress bar after 1,500 lines of 3 bytes."""
    out = io.StringIO()
    console = Console(file=out, force_terminal=True, color_system=None, width=width)
    with Bar(size_bytes, console) as drawn:
        drawn.sending(2_000)
        drawn.acknowledged([Entry(n, 1, "ab") for n in range(1_500)])
        drawn.frame(why, 3.2)
        frame = out.getvalue()
    return re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", frame).replace("\r", "").splitlines()


@pytest.mark.parametrize("width", [40, 80, 200])
def test_bar_shows_percentage_lines_and_rate(width: int) -> None:
    (line,) = bar(width, 6_000)
    assert len(line.rstrip()) <= width
    assert re.search(r"━╸? .* 75%  1,500 lines  0/s", line)


def test_no_bar_for_unknown_size() -> None:
    (line,) = bar(80, None)
    assert line.rstrip() == "1,500 lines  0/s"


def test_bar_shows_wait_reason() -> None:
    lines = bar(40, 6_000, "there is no leader: no quorum: 1 of 3 voters \x1b[2J reachable")
    words = " ".join(line.strip() for line in lines[1:])
    assert words == "waiting for 3 s: there is no leader: no quorum: 1 of 3 voters \\x1b[2J reachable"
    assert max(map(len, lines)) <= 40


def test_wait_reason_is_printed_once(capsys: pytest.CaptureFixture[str]) -> None:
    with Typed() as typed:
        for why in (None, "a", "a", None, "b\x07", "b\x07"):
            typed.frame(why, 2.0)
        typed.acknowledged([Entry(7, 1, "x")])
        typed.frame("a", 2.0)
    assert capsys.readouterr().err.splitlines()[1:] == [
        "  waiting: a",
        "  waiting: b\\x07",
        "  index 7",
        "  waiting: a",
    ]


# -- log and status


@pytest.mark.slow
def test_status_fits_the_terminal_and_has_colours(cluster: Cluster) -> None:
    with terminal("status", "--nodes", cluster.node_list, width=40) as shell:
        assert shell.end() == 0
    lines = shell.shown.splitlines()
    assert {"node", "role", "term", "commit"} <= set(STYLE.sub("", lines[0]).split())
    assert max(len(STYLE.sub("", line)) for line in lines) <= 40
    assert "\x1b[1;32m" in lines[1], "the leader"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "variables"),
    [("status", {"NO_COLOR": "1"}), ("status", {"TERM": "dumb"}), ("log", {"NO_COLOR": "1"})],
)
def test_colour_can_be_disabled(cluster: Cluster, command: str, variables: dict[str, str]) -> None:
    index = cluster("append", "--json", stdin="a").objects[0]["first_index"]
    words = [command, "--nodes", cluster.node_list, *(["--from", str(index)] if command == "log" else [])]
    with terminal(*words, variables=variables) as shell:
        assert shell.end() == 0
    assert shell.shown
    assert "\x1b" not in shell.shown
    with terminal(*words) as shell:
        assert shell.end() == 0
    assert "\x1b[" in shell.shown


# -- demo


@pytest.mark.slow
def test_demo_is_drawn_in_place(tmp_path: Path) -> None:
    with terminal("demo", "--entries", "3000", variables={"TMPDIR": str(tmp_path)}) as shell:
        assert shell.end() == 0
    assert shell.shown.count("\x1b[?25l") == shell.shown.count("\x1b[?25h") == 1
    final = STYLE.sub("", shell.shown.rpartition("totora demo")[2])
    assert final.count("✓ verified") == 3
    assert "100%" in final
    for words in (
        "is elected in term",
        "kill -9: node",
        "took over in term",
        "has caught up",
        "3 logs of 3,000 entries",
    ):
        assert words in final, words


@pytest.mark.slow
def test_demo_prints_lines_on_dumb_terminal() -> None:
    with terminal("demo", "--entries", "3000", variables={"TERM": "dumb"}) as shell:
        assert shell.end() == 0
    assert "\x1b" not in shell.shown
    assert "✓ 3 logs of 3,000 entries" in shell.shown
