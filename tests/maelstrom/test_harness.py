"""The harness passes what is right, turns red for what is wrong, and says so of what is neither."""

import json
import os
import random
import sys
from collections import Counter
from pathlib import Path
from typing import Any, Final

import pytest

from support.waiting import HANG_S
from tests.machinery.programs import Program
from tests.maelstrom.clients import _interpret
from tests.maelstrom.cluster import NetworkFaults, ProtocolViolation, halves, isolated, ring
from totora.trace.history.linearizability import check_history
from totora.trace.history.operations import Operation, load_history


def harness(*words: object) -> tuple[int, str, str]:
    environment = os.environ | {"PYTHONWARNINGS": "error"}
    with Program(["-m", "tests.maelstrom.harness", *map(str, words)], environment) as program:
        out, err = program.communicate(timeout=2 * HANG_S)
    return program.wait(), out.decode(), err.decode()


# -- whole runs


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 3))
def test_node_is_linearizable_under_all_faults(seed: int, tmp_path: Path) -> None:
    """Cuts, kill -9 of any number of nodes, loss, doubles, delays that reorder."""
    out = tmp_path / "out"
    faults = ("--partition-every", "1", "--kill-every", "1", "--loss", "0.05", "--duplicate", "0.1")
    code, output, stderr = harness(
        *("--nodes", 3, "--seconds", 10, "--rate", 100, "--latency-ms", 5),
        *("--latency-dist", "exponential", "--seed", seed, "--out", out, "--json", *faults),
    )
    assert (code, stderr) == (0, ""), output
    report = json.loads(output)
    assert report["linearizable"] is True
    assert report["succeeded"] > 0
    assert report["kills"] > 0
    with (out / "history.jsonl").open("rb") as lines:
        history = list(load_history(lines))
    assert len(history) > report["operations"], "the last reads are in the history too"
    assert check_history(history).ok
    assert {path.name for path in out.iterdir()} == {"data", "history.jsonl", "n1.log", "n2.log", "n3.log"}


@pytest.mark.slow
@pytest.mark.parametrize("program", ["wrong_reads", "wrong_primary"])
def test_seeded_bug_is_detected(program: str, tmp_path: Path) -> None:
    """Reads that ask no leader, of our own node and of one that has none. No fault of the network is needed."""
    out = tmp_path / "out"
    code, output, _ = harness(
        *("--nodes", 3, "--seconds", 8, "--rate", 150, "--latency-ms", 20, "--out", out),
        *("--", sys.executable, "-m", f"tests.maelstrom.{program}"),
    )
    assert code == 1, output
    assert "NOT linearizable: keys " in output
    assert f"totora check-history {out / 'history.jsonl'}" in output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "expected"),
    [
        ("import sys; sys.exit(7)", "ended by itself, with exit code 7"),
        ("print('hello', flush=True); input()", "sent an invalid message"),
        ('print(\'{"src":"n9","dest":"c1","body":{}}\', flush=True); input()', "its src is 'n9'"),
        ("print('x' * 3_000_000, flush=True); input()", "sent a line that is too long"),
    ],
)
def test_protocol_violation_is_reported(program: str, expected: str, tmp_path: Path) -> None:
    code, output, stderr = harness(
        "--nodes", 1, "--seconds", 1, "--out", tmp_path / "out", "--", sys.executable, "-c", program
    )
    assert (code, output) == (2, "")
    (line,) = stderr.splitlines()
    assert line.startswith("the program violated the protocol: n1 ")
    assert expected in line
    assert line.endswith(f"its logs are in {tmp_path / 'out'}")


@pytest.mark.slow
def test_bad_usage_is_refused(tmp_path: Path) -> None:
    assert harness("--nodes", "0")[0] == 2
    assert harness("--out", tmp_path)[0] == 2, "what is there is not overwritten"
    code, _, stderr = harness("--out", tmp_path / "out", "--", tmp_path / "none")
    assert code == 2
    assert "cannot run" in stderr


# -- its parts


@pytest.mark.parametrize("size", range(4, 12))
def test_ring_partition_gives_distinct_majorities(size: int) -> None:
    names = [f"n{n}" for n in range(size)]
    cuts = ring(names, random.Random(size))
    seen = {name: frozenset(n for n in names if frozenset((n, name)) not in cuts) for name in names}
    assert all(len(each) > size // 2 for each in seen.values())
    assert len(set(seen.values())) == size


def test_partition_into_halves() -> None:
    names = [f"n{n}" for n in range(5)]
    for size, cuts in ((2, halves(names, 2, random.Random(1))), (1, isolated(names, random.Random(1)))):
        cut_off = Counter(name for pair in cuts for name in pair)
        assert sorted(cut_off.values()) == sorted([5 - size] * size + [size] * (5 - size))


@pytest.mark.slow
@pytest.mark.parametrize("distribution", ["constant", "uniform", "exponential"])
def test_mean_latency(distribution: Any) -> None:
    rng = random.Random(1)
    delays = [NetworkFaults(0.01, distribution).delay_s(rng) for _ in range(20_000)]
    assert sum(delays) / len(delays) == pytest.approx(0.01, rel=0.05)
    assert min(delays) >= 0


READ: Final = {"type": "read", "key": 1}
WRITE: Final = {"type": "write", "key": 1, "value": 3}
CAS: Final = {"type": "cas", "key": 1, "from": 3, "to": 4}


def error(code: object) -> dict[str, Any]:
    return {"type": "error", "code": code}


@pytest.mark.parametrize(
    ("body", "reply", "what", "status"),
    [
        (READ, {"type": "read_ok", "value": 7}, "succeeded", "ok"),
        (READ, error(20), "refused", "ok"),
        (READ, error(11), "unavailable", "fail"),
        (READ, error(0), "unknown", "unknown"),
        (WRITE, {"type": "write_ok"}, "succeeded", "ok"),
        (WRITE, error(11), "unavailable", "fail"),
        (WRITE, error(13), "unknown", "unknown"),
        (WRITE, error(1_000), "unknown", "unknown"),
        (CAS, {"type": "cas_ok"}, "succeeded", "ok"),
        (CAS, error(20), "refused", "fail"),
        (CAS, error(22), "refused", "fail"),
        (CAS, error(30), "unavailable", "fail"),
        (CAS, error(0), "unknown", "unknown"),
    ],
)
def test_response_classification(body: dict[str, Any], reply: dict[str, Any], what: str, status: str) -> None:
    """A definite error is a failure, a comparison that failed an observation, all else unknown."""
    actual, fields = _interpret("n1", body, reply)
    assert (actual, fields["status"]) == (what, status)
    operation = Operation(client=0, key="1", call_ns=1, return_ns=2, **fields)
    assert operation.mismatch == (body is CAS and what == "refused")
    if body is READ:
        assert operation.value == reply.get("value")


@pytest.mark.parametrize("reply", [{"type": "write_ok"}, {"type": "error"}, error("11"), error(True)])
def test_invalid_response_is_a_program_error(reply: dict[str, Any]) -> None:
    with pytest.raises(ProtocolViolation, match="n1 answered read"):
        _interpret("n1", READ, reply)
