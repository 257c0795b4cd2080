"""Tests of the benchmark of a shop."""

from collections import Counter

import pytest

from bench.report.recording import run_case
from bench.report.results import Case, Results
from bench.report.shop import COLUMNS, shop
from bench.report.sqlite_shop import sqlite_shop
from bench.report.summary import headline
from bench.systems.shop.workload import CALLS, PER_CUSTOMER, broken_invariants, check_answer
from support.waiting import HANG_S


def results_of(case):
    return Results(False, "commit", "date", "hardware", [], {"shop": case, "sqlite_shop": case})


def test_pages_name_the_calls_that_each_kind_of_record_loses():
    systems = "dataclasses", "pydantic", "Django", "psycopg", "procedures"
    rates = {"order": (6, 5, 1, 4, 9), "mix": (6, 3, 1, 4, 9)}
    lines = [
        {"rows": 81, "workers": 12, "python": "3", "call": call, "system": system, "peak_mib": [50]}
        | {field: [rate] for field in COLUMNS}
        for call in rates
        for system, rate in zip(systems, rates[call], strict=True)
    ]
    results = results_of(Case(lines=[*lines, lines[5] | {"rows": 810, "per_s": [1], "peak_mib": [200]}]))
    page = " ".join(shop(results).split())
    assert "With dataclasses, totora is slower than procedures for every call." in page
    assert "With pydantic, totora is slower than psycopg for mix; than procedures for every call." in page
    assert "| totora, dataclasses | 810 | 1.00 | 6.00 | 6.00 | 6.00 | 6.00 | 200 |" in page
    readme = " ".join(headline(results).split())
    assert "on transactional classes answers 6.00." in readme
    assert "1.00 with Django, 4.00 with psycopg and 9.00 with procedures." in readme
    assert "| mix | dataclasses | 6.00 | 6.00 | 1.50 | 0.67 |" in shop(results)


@pytest.mark.parametrize(
    ("call", "arguments", "answer"), [("order", (0, 0, {1: 2}), 202), ("transfer", (None, 0, 1, 0, 5), -5)]
)
def test_wrong_answer_and_lost_write_are_found(call, arguments, answer):
    def untouched(table, field):
        return PER_CUSTOMER if table in ("orders", "by_customer") and not field else 0

    done = Counter()
    with pytest.raises(RuntimeError, match="returned None"):
        check_answer(call, arguments, None, Counter())
    assert not broken_invariants(untouched, 1, done)
    check_answer(call, arguments, answer, done)
    assert broken_invariants(untouched, 1, done)


@pytest.mark.ci
def test_small_run_measures_every_call(tmp_path):
    sizes = ["--rounds=1", "--seconds=0.01", "--workers=1", "--customers=2", "--growth=1"]
    case = run_case(["-m", "bench.shop", *sizes, "--systems=pydantic", f"--folder={tmp_path}"], 4 * HANG_S)
    assert (case.errors, case.distinct("call")) == ([], list(CALLS))
    assert "| totora, pydantic | 282 |" in shop(results_of(case))


def test_sqlite_tables_compare_the_right_runs():
    rates = [
        ("methods", "mix", 0, 12),
        ("methods", "mix+report", 0, 9),
        ("apply@0e73440", "mix", 0, 8),
        ("methods", "transfer", 0, 9),
        ("apply", "transfer", 0, 10),
        ("methods", "transfer", 20, 1),
        ("apply", "transfer", 20, 2),
    ]
    lines = [dict(zip(("system", "call", "round_trip_ms", "per_s"), each, strict=True)) for each in rates]
    page = " ".join(sqlite_shop(results_of(Case(lines=lines))).split())
    assert "| methods | 12.0 | not measured | 9.00 | 9.00 |" in page
    assert "0.90 on loopback and 0.50 with a round trip of 20 ms" in page


@pytest.mark.ci
def test_small_run_on_sqlite_includes_a_report(tmp_path):
    sizes = ["--rounds=1", "--seconds=0.01", "--workers=1", "--customers=2", "--round-trip-ms=0"]
    case = run_case(
        ["-m", "bench.sqlite_shop", *sizes, "--systems=threads", f"--folder={tmp_path}"], 4 * HANG_S
    )
    assert (case.errors, case.distinct("call")) == ([], ["mix", "row", "transfer", "mix+report"])
