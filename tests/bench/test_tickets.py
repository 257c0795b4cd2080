"""Tests of the benchmark of SQL connections."""

import pytest

from bench.report.recording import run_case
from bench.report.results import Case, Results
from bench.report.tickets import tickets
from support.waiting import HANG_S


def page_of(case):
    return " ".join(tickets(Results(False, "commit", "date", "hardware", [], {"tickets": case})).split())


def test_table_compares_the_right_runs():
    figures = [
        ("connection", "read", 12, 1),
        ("connection", "book", 3, 1),
        ("PostgreSQL", "read", 10, 1),
        ("PostgreSQL", "book", 6, 1),
        ("connection", "100 statements", 1, 20),
        ("connection", "1,000 statements", 1, 220),
    ]
    lines = [dict(zip(("system", "call", "per_s", "p50_ms"), each, strict=True)) for each in figures]
    page = page_of(Case(lines=lines))
    assert "| SQLAlchemy on totora | 12.0 | 3.00 |" in page
    assert "1.20 times PostgreSQL's rate for reads, and 0.50 times for writes" in page
    assert "220 ms, and one of 100 takes 20.0 ms" in page


@pytest.mark.ci
def test_small_run_measures_every_call(tmp_path):
    sizes = ["--rounds=1", "--seconds=0.01", "--workers=1", f"--folder={tmp_path}"]
    case = run_case(["-m", "bench.tickets", *sizes, "--systems", "connection", "methods"], 4 * HANG_S)
    assert (case.errors, len(case.lines)) == ([], 6)
    assert "not measured" not in page_of(case).lower()
