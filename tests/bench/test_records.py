"""Tests of the benchmark of export and import."""

import json

import pytest

from bench.report.results import Case
from bench.tools.records import measure
from support.waiting import run

pytestmark = pytest.mark.release


def test_small_run_imports_and_exports(tmp_path, capsys):
    run(measure(1_500, tmp_path))
    case = Case(lines=[json.loads(line) for line in capsys.readouterr().out.splitlines()])
    assert case.distinct("command", records=1_500) == ["import", "export"]
