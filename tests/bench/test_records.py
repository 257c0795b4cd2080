"""Tests of the benchmark of export and import."""

import json

import pytest

from bench.cases.records import measure
from bench.report.results import Case, Results
from bench.report.tables import records
from support.waiting import run


@pytest.mark.ci
def test_small_run_fills_the_table(tmp_path, capsys):
    run(measure(1_500, tmp_path))
    case = Case(lines=[json.loads(line) for line in capsys.readouterr().out.splitlines()])
    table = records(Results(False, "commit", "date", "hardware", [], {"records": case}))
    assert "| `totora import` | 1,500 |" in table
    assert "| `totora export` | 1,500 |" in table
