"""Tests of the benchmark of transactional classes."""

import json

import pytest

from bench.cases.transactions import main
from bench.report.results import Case, Results
from bench.report.tables import scans, transactions


def results_of(lines):
    return Results(False, "commit", "date", "hardware", [], {"transactions": Case(lines=lines)})


@pytest.mark.ci
def test_small_run_fills_the_tables(tmp_path, capsys):
    main(["--rows=200", "--transfers=80", "--rounds=1", f"--folder={tmp_path}"])
    results = results_of([json.loads(line) for line in capsys.readouterr().out.splitlines()])
    assert "not measured" not in (transactions(results) + scans(results)).lower()


@pytest.mark.parametrize(
    ("field", "plain", "met", "missed"),
    [
        ("node_us", 10, 16, 17),
        ("pause_ms", 9_000, 49, 51),
        ("jobs_pause_ms", 0, 49, 51),
        ("elections", 3, 0, 1),
    ],
)
def test_missed_target_is_reported(field, plain, met, missed):
    for value, count in ((met, 0), (missed, 1)):
        results = results_of([{"kind": "plain", field: plain}, {"kind": "transactional", field: value}])
        assert transactions(results).count("missed") == count
