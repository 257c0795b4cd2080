"""Tests of the benchmark of timers and listeners."""

import json

import pytest

from bench.cases.timers import measure_deadline, measure_idle, measure_writes
from bench.report.results import Case, Results
from bench.report.tables import timers
from support.waiting import run


@pytest.mark.ci
def test_small_run_fills_the_tables(tmp_path, capsys):
    run(measure_writes(pending=30, listeners=2, writes=5, rounds=1, folder=tmp_path))
    run(measure_idle(2, 0.01, tmp_path))
    run(measure_deadline(600, tmp_path))
    case = Case(lines=[json.loads(line) for line in capsys.readouterr().out.splitlines()])
    assert case.distinct("beside") == ["nothing", "30 pending timers", "2 listeners of another object"]
    assert len(case.samples("cpu_us")) == 6
    assert len(case.samples("idle_us")) == 1
    _, deadline = timers(Results(False, "commit", "date", "hardware", [], {"timers": case})).split("\n\n")
    assert "600" in deadline
    assert "not measured" not in deadline.lower()
