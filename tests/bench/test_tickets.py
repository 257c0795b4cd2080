"""Tests of the benchmark of SQL connections."""

import os
import re
import subprocess
import sys
import time
from collections import Counter

import pytest

from bench.cases.tickets import require_all_bookings
from bench.harness.usage import family_processor_s
from bench.report.recording import run_case
from bench.report.results import Case, Results
from bench.report.tickets import tickets
from support.waiting import HANG_S


def page_of(case):
    results = Results(False, "commit", "date", "hardware", [], {"tickets": case})
    return " ".join(tickets(results).split())


def test_table_compares_the_right_runs():
    figures = [
        ("connection", "read", 12, 1, 1),
        ("connection", "book", 3, 1, 1),
        ("connection", "autocommit", 4, 1, 1),
        ("methods", "book", 9, 1, 1),
        ("file", "read", 30, 1, 1),
        ("file", "book", 7, 1, 1),
        ("file", "autocommit", 20, 1, 1),
        ("PostgreSQL", "read", 10, 1, 1),
        ("PostgreSQL", "book", 6, 1, 1),
        ("PostgreSQL", "autocommit", 16, 1, 1),
        ("connection", "100 statements", 1, 20, 1),
        ("connection", "1,000 statements", 1, 220, 1),
    ]
    fields = ("system", "call", "per_s", "p50_ms", "total_us")
    page = page_of(Case(lines=[dict(zip(fields, each, strict=True)) for each in figures]))
    assert "| read | 12.0 | 10.0 | 1.20 | 30.0 | |" in page
    assert "| read, update and insert | 3.00 | 6.00 | 0.50 | 7.00 | 9.00 |" in page
    assert "| insert in autocommit mode | 4.00 | 16.0 | 0.25 | 20.0 | |" in page
    assert "220 ms, and one of 100 takes 20.0 ms" in page


@pytest.mark.parametrize("call", ["book", "autocommit"])
def test_lost_write_is_a_failure(call):
    done, totals = Counter(read=9, book=1, autocommit=2), {"taken": 1, "booked": 3}
    require_all_bookings("system", done, totals)
    with pytest.raises(RuntimeError, match="system has acknowledged"):
        require_all_bookings("system", done + Counter([call]), totals)


@pytest.mark.release
def test_processor_time_includes_children_that_have_ended():
    """PostgreSQL starts a process for each connection."""
    busy = "import time\nwhile time.process_time() < 0.1: pass"
    subprocess.run([sys.executable, "-Sc", busy], check=True, timeout=HANG_S)
    own_s, times = time.process_time(), os.times()
    assert family_processor_s([os.getpid()]) >= own_s + times.children_user + times.children_system


def small_run(folder, *systems):
    sizes = ["--rounds=1", "--seconds=0.01", "--workers=1", f"--folder={folder}"]
    case = run_case(["-m", "bench.tickets", *sizes, "--systems", *systems], 4 * HANG_S)
    assert case.errors == []
    return case


@pytest.mark.release
def test_small_run_measures_every_call(tmp_path):
    case = small_run(tmp_path, "connection", "methods", "file")
    # On a busy host, further lines say that a round was repeated.
    assert sum("repeats" not in each for each in case.lines) == 10
    assert len(re.findall(r"\| [\d.,]+ \| not measured \| not measured \| [\d.,]+ \|", page_of(case))) == 3
