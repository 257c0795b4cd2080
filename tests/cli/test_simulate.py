"""Tests `totora simulate` and `totora check-trace`: violations are reported and can be replayed, and no process remains."""

import json
import os
import re
import shlex
import signal
from pathlib import Path
from typing import Any

import msgspec
import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.in_process import AGAIN, SEED, InThreads, invoke
from tests.cli.shell import Ended, started, totora
from tests.cli.terminal import terminal
from tests.machinery.marks import needs_linux
from tests.machinery.sizes import is_large
from tests.mutants.example import BREAKS, BROKEN, seeded_bug_environment
from totora.cli.simulate.view import replay_words
from totora.sim.faults import KINDS
from totora.sim.simulation import Plan
from totora.trace.history.linearizability import check_history
from totora.trace.history.operations import load_history

pytestmark = pytest.mark.slow

SHORT = ("--seconds", "5", "--jobs", "1", "--workload", "log")


def simulate(*words: str | Path) -> Ended:
    """Run `totora simulate`, and wait until it has ended. At small sizes, it runs in this process."""
    if is_large():
        return totora("simulate", *words)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("totora.cli.simulate.runs.Workers", InThreads)
        result = invoke("simulate", *map(str, words))
    return Ended(result.exit_code, result.stdout, result.stderr)


def summary(ended: Ended) -> dict[str, Any]:
    last = ended.objects[-1]
    assert last["event"] == "summary"
    return last


# -- a campaign


def test_campaign_summary() -> None:
    ended = totora("simulate", "--seeds", "0:4", *SHORT)
    assert (ended.code, ended.err) == (0, "")
    first, *rest = ended.lines
    assert re.fullmatch(r"4 runs played: 0\.0\d h simulated, [\d,]+ times real time", first)
    assert rest[0].startswith("faults      ")
    assert any(re.match(r"operations  [\d,]+ checked: ok [\d,]+", line) for line in rest)
    assert rest[-1] == "violations  none"


def test_campaign_summary_as_json() -> None:
    ended = simulate("--seeds", "0:2", *SHORT, "--faults", "kill, cut", "--json")
    assert (ended.code, ended.err) == (0, "")
    (record,) = ended.objects
    assert record["ok"]
    assert (record["played"], record["resumed"], record["violations"], record["failed"]) == (2, 0, [], [])
    assert set(record["faults"]) <= {"kill", "cut"}
    assert record["operations"]["ok"] > 0
    assert record["simulated_s"] > 10


def test_faults_can_be_disabled() -> None:
    ended = simulate("--seeds", "3", *SHORT, "--faults", "none", "--json")
    assert summary(ended)["faults"] == {}
    assert summary(ended)["played"] == 1


def test_ledger_is_resumed(tmp_path: Path) -> None:
    """Runs in the ledger are not repeated, but the summary includes them."""
    ledger = tmp_path / "ledger"
    once = simulate("--seeds", "0:2", *SHORT, "--ledger", ledger, "--json")
    more = simulate("--seeds", "0:3", *SHORT, "--ledger", ledger, "--json")
    assert (summary(once)["played"], summary(once)["resumed"]) == (2, 0)
    assert (summary(more)["played"], summary(more)["resumed"]) == (3, 2)
    again = simulate("--seeds", "0:3", *SHORT, "--ledger", ledger)
    assert again.lines[0].startswith("3 runs played, 3 of them before: ")


def test_invalid_ledger_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "ledger").write_text("a diary\n")
    ended = simulate("--seeds", "0:2", *SHORT, "--ledger", tmp_path / "ledger")
    assert ended.failed().startswith(f"totora simulate: {tmp_path / 'ledger'}: line 1: ")


def test_hours_need_no_seeds() -> None:
    ended = simulate("--hours", "0.01", *SHORT, "--json")
    assert ended.code == 0
    assert 36 <= summary(ended)["simulated_s"] < 120


def test_minutes_limit_real_time() -> None:
    """No run starts after this time, but started runs are completed."""
    ended = simulate("--seeds", "7:", "--minutes", "0.02", *SHORT, "--json")
    assert ended.code == 0
    assert summary(ended)["played"] >= 1


# -- violations


def test_violation_is_reported_shrunk_and_replayed(tmp_path: Path) -> None:
    """The printed commands reproduce the same violation."""
    variables = seeded_bug_environment(tmp_path)
    ended = totora("simulate", "--seeds", SEED, *AGAIN, "--cases", tmp_path, **variables)
    assert ended.code == 1
    assert ended.err == "totora simulate: 1 run broke 1 property\n"
    assert re.search(rf"^seed {SEED}.*: broken: {BROKEN}, \d+\.\d+ s into the run$", ended.out, re.MULTILINE)
    assert re.search(
        r"^ +\d+\.\d{6} s  node \d  receives RequestVote\(.*VoteAccepted", ended.out, re.MULTILINE
    )
    assert re.search(rf"^violations  1: {BROKEN} \(1 run, seed {SEED}\)$", ended.out, re.MULTILINE)
    commands = re.findall(r"^  repeat: totora (simulate --replay .+)$", ended.out, re.MULTILINE)
    assert len(commands) == 2
    for command in commands:
        again = totora(*shlex.split(command), **variables)
        assert again.code == 1
        assert again.err == f"totora simulate: seed {SEED} breaks {BROKEN}\n"
        assert f"broken: {BROKEN}, " in again.out
    fixed = totora(*shlex.split(commands[1]))
    assert fixed.code == 0
    assert fixed.out.endswith("all checks passed\n")


def test_violation_as_json(tmp_path: Path) -> None:
    """The JSON output contains the violation, the shrunk run and the summary."""
    variables = seeded_bug_environment(tmp_path)
    ended = totora("simulate", "--seeds", SEED, *AGAIN, "--cases", tmp_path, "--json", **variables)
    assert ended.code == 1
    violation, shrunk, summary = ended.objects
    assert (violation["event"], violation["seed"], violation["broken"]) == ("violation", BREAKS.seed, BROKEN)
    assert violation["last"][-1]["type"] == "step"
    assert violation["replay"].startswith(f"totora simulate --replay {SEED}")
    assert (shrunk["event"], shrunk["broken"]) == ("shrunk", BROKEN)
    case = json.loads(Path(shrunk["file"]).read_text())
    assert len(case["faults"]) == shrunk["faults"]
    assert [found["seed"] for found in summary["violations"]] == [BREAKS.seed]
    assert not summary["ok"]
    whole = totora("simulate", "--seeds", SEED, *AGAIN, "--no-shrink", "--json", **variables)
    assert [record["event"] for record in whole.objects] == ["violation", "summary"]


# -- one run


def test_replay_writes_valid_trace(tmp_path: Path) -> None:
    """The trace is the same each time."""
    files = tmp_path / "one", tmp_path / "other"
    for file in files:
        ended = totora("simulate", "--replay", "7", "--seconds", "5", "--trace", file)
        assert (ended.code, ended.err) == (0, "")
        assert re.match(
            r"seed 7.*: \d+\.\d s simulated, [\d,]+ steps, \d+ operations, \d+ faults?\n", ended.out
        )
    assert files[0].read_bytes() == files[1].read_bytes()
    checked = totora("check-trace", files[0])
    assert (checked.code, checked.err) == (0, "")
    assert re.fullmatch(
        r"allowed: [\d,]+ steps and \d+ starts? of \d nodes?, terms up to \d+, committed up to \d+\n",
        checked.out,
    )
    piped = totora("check-trace", stdin=files[0].read_bytes())
    assert piped == checked
    assert totora("check-trace", files[0], "--json").objects[0]["ok"]


def test_history_is_accepted_by_checker(tmp_path: Path) -> None:
    """The history contains every operation of the clients that the report counts."""
    file = tmp_path / "history"
    ended = totora(
        "simulate", "--replay", "7", "--seconds", "5", "--workload", "kv", "--history", file, "--json"
    )
    assert (ended.code, ended.err) == (0, "")
    history = list(load_history(file.read_bytes().splitlines()))
    assert len(history) == sum(ended.objects[0]["operations"].values()) > 5
    assert check_history(history).ok


def test_invalid_case_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "case.json"
    assert (
        totora("simulate", "--replay", file).failed() == f"totora simulate: {file}: No such file or directory"
    )
    file.write_text("{}")
    assert (
        totora("simulate", "--replay", file).failed().startswith(f"totora simulate: {file}: Object missing")
    )


# -- usage


def test_kinds_of_faults_are_listed() -> None:
    listed = invoke("simulate", "--list-faults")
    assert listed.exit_code == 0
    names = [line.split()[0] for line in listed.stdout.splitlines() if not line.startswith(" ")]
    assert names == list(KINDS)
    assert max(map(len, listed.stdout.splitlines())) <= 100
    objects = [json.loads(line) for line in invoke("simulate", "--list-faults", "--json").stdout.splitlines()]
    assert [record["kind"] for record in objects] == list(KINDS)
    assert all(record["about"] for record in objects)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--faults boredom,kill", "'boredom' does not exist; the kinds are "),
        ("--faults kill,", "'' does not exist; the kinds are"),
        ("--seeds x", "'x' is not A:B, A: or a number"),
        ("--seeds 7:7", "'7:7' holds no seed"),
        (f"--seeds {'9' * 19}:", "holds no seed"),
        ("--seeds 7:", "the seeds have no end: give --hours or --minutes"),
        ("--seconds 0", "Invalid value for '--seconds'"),
        ("--jobs 0", "Invalid value for '--jobs'"),
        ("--size 10", "Invalid value for '--size'"),
        ("--workload sql", "Invalid value for '--workload'"),
        ("--hours 0", "Invalid value for '--hours'"),
        ("--trace x", "--trace belongs to --replay"),
        ("--history x", "--history belongs to --replay"),
        ("--replay 7 --seeds 0:3", "--seeds does not belong to --replay, which repeats one run"),
        ("--replay 7 --workload all", "--replay repeats one run: choose a workload"),
        ("--replay 7 --history x", "--history needs --workload kv"),
        (
            "--replay file --seconds 3",
            "--seconds does not belong to --replay FILE, which defines the whole run",
        ),
        ("--cases nowhere/at/all", "Invalid value for '--cases'"),
    ],
)
def test_bad_usage_exits_with_2(words: str, expected: str) -> None:
    refused = invoke("simulate", *words.split())
    assert refused.exit_code == 2, refused.output
    assert expected in refused.stderr.replace("\n", " ")
    assert not refused.stdout


@pytest.mark.parametrize(
    "plan",
    [
        Plan(seed=7),
        Plan(seed=0, seconds=2.5, faults=("kill", "cut"), rate_per_s=0.5, size=5, transport="udp"),
        Plan(seed=9, seconds=3_600, faults=(), transport="tcp"),
        Plan(seed=7, workload="kv"),
    ],
    ids=str,
)
def test_replay_command_is_complete(plan: Plan, monkeypatch: pytest.MonkeyPatch) -> None:
    played: list[Plan] = []
    monkeypatch.setattr(
        "totora.cli.simulate.command.replay", lambda plan, case, files, **_: played.append(plan)
    )
    assert invoke(*shlex.split(replay_words(plan))[1:]).exit_code == 0
    (again,) = played
    assert again == msgspec.structs.replace(plan, faults=again.faults)
    assert set(again.faults) == set(plan.faults)


# -- signals


def workers_of(pid: int) -> list[int]:
    """Return the IDs of the worker processes that this process has started."""
    children = [
        id for task in Path(f"/proc/{pid}/task").glob("*/children") for id in task.read_text().split()
    ]
    return [int(id) for id in children if b"spawn_main" in Path(f"/proc/{id}/cmdline").read_bytes()]


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


LONG = ("--seeds", "0:100000", "--jobs", "2", "--seconds", "5", "--workload", "log", "--faults", "none")
"""Options for a campaign that runs until it is stopped, with two workers."""
GOES_ON = ("--jobs", "1", *LONG[4:])


ENDS = [(signal.SIGTERM, "terminated"), (signal.SIGINT, "interrupted")]


@pytest.mark.parametrize(("number", "words"), ENDS)
def test_signal_stops_workers_and_prints_summary(number: signal.Signals, words: str, tmp_path: Path) -> None:
    """The ledger remains, and the same command continues the campaign."""
    ledger = tmp_path / "ledger"
    with started("simulate", *LONG, "--ledger", ledger) as process:
        eventually_in_thread(
            "two seeds are played", lambda: ledger.exists() and ledger.read_text().count("played") > 2
        )
        workers = workers_of(process.pid)
        process.send_signal(number)
        out, err = (data.decode() for data in process.communicate(timeout=HANG_S))
    assert process.returncode == 128 + number
    match = re.fullmatch(rf"totora simulate: {words}; (\d+) runs played, the ledger has them\n", err)
    assert match, err
    played = int(match[1])
    assert out.startswith(f"{played} runs played: ")
    assert out.endswith("violations  none\n")
    assert len(workers) == 2
    eventually_in_thread("no worker is left", lambda: not any(map(is_running, workers)))
    again = totora("simulate", "--seeds", f"0:{played + 1}", *GOES_ON, "--ledger", ledger, "--json")
    assert (summary(again)["resumed"], summary(again)["played"]) == (played, played + 1)


def test_sigkill_leaves_no_workers_and_resumable_ledger(tmp_path: Path) -> None:
    """The workers end with the command, however long their runs are."""
    ledger = tmp_path / "ledger"
    with started("simulate", *LONG, "--ledger", ledger) as process:
        eventually_in_thread(
            "two seeds are played", lambda: ledger.exists() and ledger.read_text().count("played") > 2
        )
        workers = workers_of(process.pid)
        assert len(workers) == 2
        process.kill()
    eventually_in_thread("no worker is left", lambda: not any(map(is_running, workers)))
    played = ledger.read_text().count('"played"')
    again = totora("simulate", "--seeds", f"0:{played + 1}", *GOES_ON, "--ledger", ledger, "--json")
    assert again.code == 0
    assert (summary(again)["resumed"], summary(again)["played"]) == (played, played + 1)


@needs_linux("/proc")
def test_killed_worker_fails_command() -> None:
    long = ("--seeds", "0:1", "--jobs", "1", "--seconds", "3000", "--workload", "log")
    with started("simulate", *long) as process:
        (pid,) = eventually_in_thread("it has a worker", lambda: workers_of(process.pid))
        os.kill(pid, signal.SIGKILL)
        out, err = (data.decode() for data in process.communicate(timeout=HANG_S))
    assert process.returncode == 1
    assert err == "totora simulate: 1 run could not be played\n"
    assert re.match(r"seed 0.*: not played: its process died of SIGKILL\n", out)
    assert re.search(r"^not played  1: seed 0", out, re.MULTILINE)


def test_ctrl_c_clears_progress_line() -> None:
    with terminal("simulate", *LONG, width=60) as shell:
        shell.wait_for(r"\r[1-9][\d,]* of 100,000 runs  [\d.]+ h simulated")
        lines = re.split(r"[\r\n]+", shell.shown)
        shell.keys("\x03")
        assert shell.end() == 130
    assert max(len(line.replace("\x1b[K", "")) for line in lines) < 60
    assert re.search(r"\r\x1b\[K\d+ runs? played: ", shell.shown)
    assert re.search(r"totora simulate: interrupted; \d+ runs? played\r\n$", shell.shown)
    assert "Traceback" not in shell.shown


def test_broken_pipe_stops_command(tmp_path: Path) -> None:
    """The command ends when it prints the first violation. No worker remains, and nothing is printed on stderr."""
    variables = seeded_bug_environment(tmp_path)
    with started("simulate", "--seeds", f"{SEED}:100000", *AGAIN, "--json", **variables) as process:
        assert process.stdout is not None
        process.stdout.close()
        workers = eventually_in_thread("it has workers", lambda: workers_of(process.pid))
        _, err = process.communicate(timeout=HANG_S)
    assert (process.returncode, err) == (1, b"")
    eventually_in_thread("no worker is left", lambda: not any(map(is_running, workers)))


# -- invalid traces

STARTS = [
    '{"type":"header","voters":[1,2,3]}',
    *(
        f'{{"type":"started","t_ns":0,"node":{node},"term":0,"voted_for":null,"commit_index":0,"log":[]}}'
        for node in (1, 2, 3)
    ),
]


def step(node: int, event: str, role: str, term: int, voted_for: int | None, **more: object) -> str:
    record = {
        "type": "step",
        "t_ns": 1,
        "node": node,
        "event": event,
        "role": role,
        "term": term,
        "voted_for": voted_for,
    }
    return json.dumps(record | {"commit_index": 0, "last_index": 0, "last_term": 0} | more)


def test_first_invalid_step_is_reported(tmp_path: Path) -> None:
    """The output contains the line, the state of the node, its step, and what would have been allowed."""
    wrote = {"token": 1, "hard_state": [1, 1]}
    stands = step(1, "tick", "candidate", 1, 1, wrote=wrote)
    file = tmp_path / "trace"
    file.write_text("\n".join([*STARTS, "", stands, step(1, "tick", "leader", 1, 1), stands]) + "\n")
    ended = totora("check-trace", file)
    assert ended.failed() == (
        f"totora check-trace: {file}: line 7: BecomeLeader: node 1 leads term 1 with the votes of []"
    )
    assert ended.lines == [
        "refused, after 1 step: line 7, BecomeLeader",
        "  was      candidate, term 1, vote for 1, no log, commit 0",
        "  did      0.000000 s  node 1  its timer expires  ->  leader, term 1, vote for 1, no log, commit 0",
        "  but      node 1 leads term 1 with the votes of []",
        "  allowed  a candidate becomes leader with the votes of a majority; its own vote counts once it is on stable storage",
    ]
    record = totora("check-trace", "--json", file).objects[0]
    assert (record["ok"], record["line"], record["rule"], record["node"]) == (False, 7, "BecomeLeader", 1)
    assert record["before"]["role"] == "candidate"
    assert record["record"]["role"] == "leader"


@pytest.mark.parametrize(
    ("lines", "why"),
    [
        ([], "line 1: a trace begins with its header, and this one is empty"),
        (["{"], "line 1: Input data was truncated"),
        ([*STARTS, "", '{"type":"stop"}'], "line 6: Invalid value 'stop'"),
        ([*STARTS, step(7, "tick", "follower", 0, None)], "line 5: node 7 is none of the voters"),
        (
            [*STARTS, step(1, "tock", "follower", 0, None)],
            "line 5: no such event: 'tock'; there are age_requested, busy_changed, change_requested",
        ),
        ([*STARTS, step(1, "tick", "king", 0, None)], "line 5: no such role: 'king'"),
        (
            [*STARTS, step(1, "received", "follower", 0, None)],
            "line 5: received needs a sender and a message",
        ),
        (
            [
                *STARTS,
                step(
                    1, "received", "follower", 0, None, sender=2, message={"type": "RequestVote", "term": 1}
                ),
            ],
            "line 5: Object missing required field `candidate_id`",
        ),
    ],
)
def test_malformed_trace_is_reported(lines: list[str], why: str) -> None:
    ended = totora("check-trace", stdin="\n".join(lines))
    assert ended.failed().startswith(f"totora check-trace: the standard input: {why}"), ended.err
    assert ended.out == ""


def test_missing_trace_is_reported(tmp_path: Path) -> None:
    missing = tmp_path / "missing"
    assert (
        totora("check-trace", missing).failed() == f"totora check-trace: {missing}: No such file or directory"
    )
