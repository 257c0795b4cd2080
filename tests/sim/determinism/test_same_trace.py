"""Tests of determinism: the same plan gives exactly the same trace in every process and for every PYTHONHASHSEED."""

import hashlib
import os
import subprocess
import sys
from functools import cache
from itertools import cycle
from pathlib import Path
from typing import Any

import pytest

from tests.machinery.sizes import sized
from totora.sim.simulation import WORKLOADS, Plan, Simulation, scheduled
from totora.trace.records import Record, dump_record

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
SCRIPT = "import sys; from tests.sim.determinism.test_same_trace import digest; print(digest(*sys.argv[1:]))"


@cache
def digest(transport: str, workload: str, seed: str) -> str:
    """Return the SHA-256 of the trace and the report of a run with faults of all kinds."""
    seen = hashlib.sha256()

    def record(what: Record) -> None:
        seen.update(dump_record(what) + b"\n")

    chosen: dict[str, Any] = {"transport": transport, "workload": workload}
    plan = Plan(seed=int(seed), seconds=sized(small=4, large=8), size=3, **chosen)
    report = Simulation(plan, record=record).run()
    assert report.violation is None
    seen.update(repr(report).encode())
    return seen.hexdigest()


@pytest.mark.parametrize(
    ("workload", "transport"),
    [
        pytest.param(
            workload,
            transport,
            marks=() if transport == usual else pytest.mark.release,
        )
        for workload, usual in zip(WORKLOADS, cycle(("udp", "tcp")), strict=False)
        for transport in ("tcp", "udp")
    ],
)
def test_trace_is_the_same_in_any_process(workload: str, transport: str) -> None:
    """In other processes, sets and dictionaries of strings have other orders."""
    hash_seed = {"tcp": "0", "udp": "4711"}[transport]
    ended = subprocess.run(
        [sys.executable, "-c", SCRIPT, transport, workload, "7"],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": f"{ROOT}:{ROOT / 'src'}"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert ended.stdout.strip() == digest(transport, workload, "7")


@pytest.mark.parametrize("workload", ["log", "kv"])
def test_different_seeds_give_different_runs(workload: str) -> None:
    assert digest("tcp", workload, "7") != digest("tcp", workload, "8")


def test_schedule_depends_on_seed_length_and_kinds_alone() -> None:
    """Size, transport and rate change the run, but not its faults."""
    usual = scheduled(Plan(seed=7))
    assert scheduled(Plan(seed=7, size=5, transport="udp", rate_per_s=1)) == usual
    assert scheduled(Plan(seed=7, faults=tuple(reversed(Plan(seed=7).faults)))) == usual
    assert Simulation(Plan(seed=7, seconds=1), faults=()).run().injected == {}
    others = (Plan(seed=8), Plan(seed=7, seconds=70), Plan(seed=7, faults=("kill",)))
    assert all(scheduled(other) != usual for other in others)
