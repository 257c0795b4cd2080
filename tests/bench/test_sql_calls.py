"""Limits for the Python calls of SQL operations. `python -m bench.sql_calls --by-function` shows where they are made."""

import json
import subprocess
import sys

import pytest

from bench.harness.folders import ROOT
from support.waiting import HANG_S

pytestmark = pytest.mark.slow

CALLS = {"booking": 2_620, "checkout": 10_900, "command": 1_350, "query": 470}
"""The counts with Python 3.15. Lower a number when its count has fallen, so that the limit keeps its effect."""


@pytest.mark.parametrize("job", CALLS)
def test_count_has_not_risen_by_a_fifth(job):
    if job == "checkout":
        pytest.importorskip("django")
    command = [sys.executable, "-m", "bench.sql_calls", "--jobs", job]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=10 * HANG_S, check=False)
    assert done.returncode == 0, done.stderr
    # The lower limit shows that the calls of the nodes are still counted.
    assert 0.6 * CALLS[job] < json.loads(done.stdout)["calls"] < 1.2 * CALLS[job]
