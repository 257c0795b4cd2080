"""Tests of the benchmark of bulk jobs."""

from collections import Counter

import pytest

from bench.cases.orm_jobs import require_all_rows
from bench.report.orm_jobs import JOBS, orm_jobs
from bench.report.recording import run_case
from bench.report.results import Case, Results
from bench.systems.bulk.sizes import SIZES
from support.waiting import HANG_S


def table_of(case):
    return orm_jobs(Results(False, "commit", "date", "hardware", [], {"orm_jobs": case}))


def test_table_compares_the_runs_of_one_job_and_size():
    figures = {"file": (1, 100), "PostgreSQL": (2, 400), "totora": (3, 800)}
    lines = [
        {"job": "in", "size": size, "system": name, "p50_ms": [ms * size], "total_us": [us * size]}
        for size in (10, 1_000)
        for name, (ms, us) in figures.items()
    ]
    assert table_of(Case(lines=lines)).splitlines()[2:] == [
        "| Django: values in `IN` | 10 | 10.0 | 20.0 | 30.0 | 8.00 | 2.00 |",
        "| Django: values in `IN` | 1,000 | 1,000 | 2,000 | 3,000 | 8.00 | 2.00 |",
    ]


def test_table_has_every_job():
    assert list(JOBS) == list(SIZES)


def test_missing_row_is_a_failure():
    require_all_rows("totora", Counter(rows=5), {"rows": 5})
    with pytest.raises(RuntimeError, match="has acknowledged"):
        require_all_rows("totora", Counter(rows=5), {"rows": 4})


@pytest.mark.release
def test_small_run_measures_both_sizes_of_every_job_with_its_servers(tmp_path):
    sizes = ["--rounds=1", "--seconds=0.01", "--scale=0.01", f"--folder={tmp_path}"]
    case = run_case(["-m", "bench.orm_jobs", *sizes, "--systems", "file", "totora"], 4 * HANG_S)
    assert case.errors == []
    for job in JOBS:
        small, large = case.select(system="totora", job=job)
        assert small["size"] < large["size"]
        assert large["total_us"] > large["worker_us"]
    assert all(line["total_us"] == line["worker_us"] for line in case.select(system="file"))
    assert len(table_of(case).splitlines()) == 2 + 2 * len(JOBS)
