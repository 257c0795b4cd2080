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
    assert results["transactions"].distinct("error") == []
    assert "not measured" not in (transactions(results) + scans(results)).lower()


def test_duration_of_a_migration_is_shown_with_its_ratio():
    results = results_of([{"kind": "plain", "migration_s": 8}, {"kind": "transactional", "migration_s": 2}])
    assert "migration on three nodes, s | 8.00 | 2.00 | 0.25 |" in transactions(results)
