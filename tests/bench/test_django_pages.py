"""Tests of the benchmark of Django's pages."""

import pytest

from bench.report.django_pages import LOADS, django_pages, django_transactions
from bench.report.recording import run_case
from bench.report.results import Case, Results
from bench.report.summary import databases
from support.waiting import HANG_S


def test_pages_compare_the_right_runs():
    rates = {"file": 400, "PostgreSQL": 200, "leader": 100, "local": 300}
    case = Case(lines=[{"load": "mix", "system": name, "per_s": rate} for name, rate in rates.items()])
    results = Results(False, "commit", "date", "hardware", [], {"django_pages": case})
    assert "writing requests | 400 | 200 | 100 | 300 | 1.50 |" in django_pages(results)
    assert "local reads | 300 | 200 |" in databases(results)


@pytest.mark.release
def test_small_run_measures_every_load_with_its_servers(tmp_path):
    sizes = ["--rounds=1", "--seconds=0.01", "--workers=1", f"--folder={tmp_path}"]
    case = run_case(["-m", "bench.django_pages", *sizes, "--systems", "file", "local"], 4 * HANG_S)
    assert case.errors == []
    for load in LOADS:
        (cluster,), (file,) = (case.select(system=name, load=load) for name in ("local", "file"))
        assert cluster["total_us"] > cluster["worker_us"]
        assert file["total_us"] == file["worker_us"]
    results = Results(False, "commit", "date", "hardware", [], {"django_pages": case})
    assert "not measured" not in django_transactions(results)
