"""Tests of the result file, and of the pages that are generated from it."""

import importlib

import pytest

from bench.__main__ import CASES, RESULTS
from bench.harness.folders import ROOT
from bench.report import pages
from bench.report.recording import run_case
from bench.report.results import Results, Samples
from bench.report.tables import BLOCKS
from support.waiting import HANG_S


def test_pages_match_the_result_file():
    generated = pages.generate(Results.load(RESULTS))
    assert sorted(pages.MARKED.findall("".join(generated.values()))) == sorted(BLOCKS)
    for path, text in generated.items():
        assert path.read_text() == text, "run `python -m bench --pages`"


def test_pages_say_what_was_not_measured():
    empty = Results(False, "commit", "date", "hardware", [])
    for block in BLOCKS.values():
        assert "not measured" in " ".join(block(empty).lower().split())


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        ((5, 6, 7), "2.00"),
        ((20, 24, 30), "0.50"),
        ((5, 6, 9), "within the spread"),
        ((20, 24, 90), "within the spread"),
        ((5, 6, 10), "within the spread"),
        ((1, 30, 40), "within the spread"),
        ((5, 6), "too few rounds"),
        ((), "not measured"),
    ],
)
def test_ratio_needs_separate_ranges(other, expected):
    assert Samples((10, 12, 14)).ratio(Samples(other)) == expected


def test_figures_have_three_digits_and_a_range():
    assert str(Samples((234_250, 0.716, 12.34))) == "12.3 (0.72 to 234,000)"


def test_failed_case_keeps_its_measurements():
    case = run_case(["-Sc", """print('{"ms": 1}\\n{"error": "full"}\\n{"ms"'); 1 / 0"""], HANG_S)
    assert (case.samples("ms"), case.errors) == ((1,), ["exit code 1", "full"])


def test_hanging_case_is_killed():
    assert run_case(["-Sc", "import signal; signal.pause()"], 0).errors == ["timeout"]


def test_make_bench_runs_every_case():
    assert {path.stem for path in ROOT.glob("bench/cases/[a-z]*.py")} == set(CASES)


@pytest.mark.ci
def test_every_benchmark_has_a_short_command():
    for path in (*ROOT.glob("bench/cases/[a-z]*.py"), *ROOT.glob("bench/tools/[a-z]*.py")):
        assert callable(importlib.import_module(f"bench.{path.stem}").main)
