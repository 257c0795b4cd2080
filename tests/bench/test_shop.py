"""Tests of the benchmark of a shop."""

from collections import Counter

import pytest

from bench.report.recording import run_case
from bench.report.results import Case, Results
from bench.report.shop import shop, sqlite_shop
from bench.report.summary import databases, opening
from bench.systems.shop.workload import CALLS, PER_CUSTOMER, broken_invariants, check_answer
from support.waiting import HANG_S


def results_of(case):
    return Results(False, "commit", "date", "hardware", [], {"shop": case, "sqlite_shop": case})


def test_pages_have_the_rate_of_each_system():
    systems = "dataclasses", "methods", "Django", "psycopg", "dqlite", "rqlite"
    rates = {"page": (9, 8, 7, 6, 5, 4), "mix": (1, 2, 3, 4, 5, 6)}
    lines = [
        {"call": call, "system": system, "per_s": [rate]}
        for call in rates
        for system, rate in zip(systems, rates[call], strict=True)
    ]
    results = results_of(Case(lines=lines))
    assert "| totora, transactional classes | 9.00 | 1.00 |" in shop(results)
    assert "| rqlite, linearizable reads | 4.00 | 6.00 |" in sqlite_shop(results)
    assert "| totora | PostgreSQL | dqlite | rqlite |" in databases(results)
    assert "SQLite methods | 2.00 | 4.00 | 5.00 | 6.00 |" in databases(results)
    sentences = " ".join(opening(results).split())
    assert "4.00 with psycopg, rqlite answers 6.00 and dqlite answers 5.00 with weaker reads." in sentences
    assert "answers 2.00 mixed reads and writes per second." in sentences
    assert "| 7.00 | 3.00 |" in shop(results)
    assert "classes" not in sentences, "only the appendix has their figures"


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


@pytest.mark.release
def test_small_run_measures_every_call(tmp_path):
    sizes = ["--rounds=1", "--seconds=0.01", "--workers=1", "--customers=2", "--growth=1"]
    case = run_case(["-m", "bench.shop", *sizes, "--systems=pydantic", f"--folder={tmp_path}"], 4 * HANG_S)
    assert (case.errors, case.distinct("call")) == ([], list(CALLS))
    assert min(case.samples("per_s", system="pydantic")) > 0


@pytest.mark.release
def test_small_run_on_sqlite_includes_a_report(tmp_path):
    sizes = ["--rounds=1", "--seconds=0.01", "--workers=1", "--customers=2", "--systems=threads"]
    calls = ["mix", "row", "transfer", "mix+report"]
    case = run_case(
        ["-m", "bench.sqlite_shop", *sizes, "--calls", *calls, f"--folder={tmp_path}"], 4 * HANG_S
    )
    assert (case.errors, case.distinct("call")) == ([], calls)
