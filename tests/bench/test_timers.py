"""Tests of the benchmark of timers and listeners."""

import json

import pytest

from bench.report.results import Case
from bench.tools.timers import measure_deadline, measure_idle, measure_writes
from support.waiting import run

pytestmark = pytest.mark.release


def test_small_run_has_every_figure(tmp_path, capsys):
    run(measure_writes(pending=30, listeners=2, writes=5, rounds=1, folder=tmp_path))
    run(measure_idle(2, 0.01, tmp_path))
    run(measure_deadline(600, tmp_path))
    case = Case(lines=[json.loads(line) for line in capsys.readouterr().out.splitlines()])
    assert case.distinct("beside") == ["nothing", "30 pending timers", "2 listeners of another object"]
    assert len(case.samples("cpu_us")) == 6
    assert len(case.samples("idle_us")) == 1
    assert len(case.samples("timers_s", due=600)) == 1
