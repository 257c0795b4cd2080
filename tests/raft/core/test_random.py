"""Random runs: crashes, partitions, blocked disks, lost, duplicated and reordered messages, retries, conditions, reads.

At every step the test cluster checks the five properties of Figure 3, that data is durable before it is acknowledged, and the
minimum index of reads. At its end the run checks the outcome of each request and that the logs are equal
(tests/raft/core/runs.py). A failed seed reproduces exactly the same run.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.machinery.marks import marked
from tests.machinery.sizes import sized
from tests.raft.core.runs import Run, digest
from totora.raft.core import log, progress, replication, summary

STEPS = 300
BLOCK = sized(small=5, large=25)
FIRST_SEEDS = marked(range(0, 200, 25), slow_from=1, release_from=2)
ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("seed", FIRST_SEEDS)
def test_all_properties_hold_in_random_runs(seed: int) -> None:
    """The limits have their default values."""
    for each in range(seed, seed + BLOCK):
        Run(each).go(STEPS)


@pytest.mark.parametrize("seed", FIRST_SEEDS)
def test_all_properties_hold_in_random_runs_within_narrow_limits(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limits are so small that entries are read from storage, windows close and sessions expire often."""
    monkeypatch.setattr(log, "TAIL_BYTES_MAX", 1_000)
    monkeypatch.setattr(replication, "APPEND_BYTES_MAX", 400)
    monkeypatch.setattr(progress, "IN_FLIGHT_MESSAGES_MAX", 3)
    monkeypatch.setattr(summary, "RUNS_MAX", 4)
    monkeypatch.setattr(summary, "SESSIONS_MAX", 3)
    for each in range(seed, seed + BLOCK):
        Run(1_000_000 + each).go(STEPS)


# -- determinism


def test_same_seed_gives_the_same_effects() -> None:
    """The test compares every effect and the bytes of every batch of two runs in this process."""
    for seed in range(sized(small=2, large=5)):
        assert digest(seed) == digest(seed)
    assert digest(1) != digest(2)


@pytest.mark.required
@pytest.mark.slow
def test_same_seed_gives_the_same_effects_under_another_hash_seed() -> None:
    """The runs are in other processes, in which sets and dictionaries of strings have other orders."""
    for seed, hash_seed in (3, "1"), (3, "4711"), (8, "0"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": f"{ROOT}:{ROOT / 'src'}"}
        ended = subprocess.run(
            [sys.executable, "-m", "tests.raft.core.runs", str(seed)],
            cwd=ROOT,
            env=environment,
            capture_output=True,
            text=True,
            check=True,
        )
        assert ended.stdout == digest(seed)
