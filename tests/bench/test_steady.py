"""Tests of the steady run, of its chart, and of the verdict of the soak test."""

import json
from xml.etree import ElementTree as ET

import pytest
from bench.soak import problems_of
from bench.steady import figures_of

from bench.report import pages
from bench.report.recording import run_case
from bench.report.results import Case, Results
from bench.report.steady import steady, steady_chart
from bench.systems.steady.load import Run
from bench.systems.steady.node import Sample
from bench.systems.steady.states import KINDS
from support.waiting import HANG_S

WINDOWS = 12


def run_with(**changes):
    """changes: give the value of a field of the last node in each window."""

    def sample(window):
        return Sample(
            1, window // 2, window // 2, 0.0, min(100, 50 + 20 * window), 20, 100 + 32 * (window % 2)
        )

    def changed(window):
        return sample(window)._replace(**{field: value(window) for field, value in changes.items()})

    latencies_s = [[0.01] * 50 + [1.0 if window == 5 else 0.01] * 2 for window in range(WINDOWS)]
    return Run(latencies_s, [[sample(at), sample(at), changed(at)] for at in range(WINDOWS + 1)], 0.99, 0.6)


def results_of(case):
    return Results(False, "commit", "date", "hardware", [], {"steady": case})


def test_table_and_chart_show_a_stall():
    line = json.loads(json.dumps({"state": "a log", "rate": 26.0, **figures_of(run_with())}))
    results = results_of(Case(lines=[line, {"error": "memory: RuntimeError"}]))
    assert "| a log, 26.0 writes/s | 10.0 | 10.0 | 1,000 | 990 | 0 | 60.0 | 6 | 0 |" in steady(results)
    median, tail = (
        [float(point.split(",")[1]) for point in each.attrib["points"].split()]
        for each in ET.fromstring(steady_chart(results)).findall("{*}polyline")
    )
    assert [window for window in range(WINDOWS) if tail[window] < median[window]] == [5]
    assert pages.STEADY_CHART in pages.generate(results)


def test_soak_accepts_caches_that_fill_and_a_log_that_is_compacted():
    assert problems_of(run_with(), KINDS["log"]) == []


@pytest.mark.parametrize(
    ("field", "step", "problem"),
    [
        ("memory_mib", 2, "memory_mib of node 3 grew"),
        ("descriptors", 2, "descriptors of node 3 grew"),
        ("disk_mib", 10, "disk_mib of node 3 grew"),
        ("term", 1, "12 elections"),
    ],
)
def test_soak_finds_growth_on_one_node(field, step, problem):
    (found,) = problems_of(run_with(**{field: lambda window: 100 + step * window}), KINDS["log"])
    assert found.startswith(problem)


def test_soak_without_compactions_proves_nothing():
    run = run_with()
    (found,) = problems_of(run._replace(samples=[run.samples[-1]] * (WINDOWS + 1)), KINDS["log"])
    assert "too short" in found


@pytest.mark.release
def test_small_run_measures_every_kind_of_state(tmp_path):
    case = run_case(["-m", "bench.steady", "--seconds=2", "--scale=0.02", f"--folder={tmp_path}"], 8 * HANG_S)
    assert (case.errors, case.distinct("state")) == ([], [kind.title for kind in KINDS.values()])
    assert min(case.samples("p50_ms")) > 0
    assert all(0 < percent <= 100 for percent in case.samples("busy_percent"))
