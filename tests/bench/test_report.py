"""Tests of the result file, and of the pages that are generated from it."""

import importlib
import random
import re
from itertools import product
from xml.etree import ElementTree as ET

import pytest

from bench.__main__ import CASES, MINUTES, RESULTS, time_limit_s
from bench.harness.folders import ROOT
from bench.report import pages
from bench.report.chart import chart
from bench.report.recording import run_case
from bench.report.results import Case, Results, Samples
from bench.report.summary import headline, opening
from bench.report.tables import BLOCKS
from bench.systems.web.servers import LEASED
from support.waiting import HANG_S


def test_pages_match_the_result_file():
    generated = pages.generate(Results.load(RESULTS))
    assert sorted(pages.MARKED.findall("".join(generated.values()))) == sorted(BLOCKS)
    for path, text in generated.items():
        assert path.read_text() == text, "run `python -m bench --pages`"


def test_pages_say_what_was_not_measured():
    empty = Results(False, "commit", "date", "hardware", [])
    for block in (*BLOCKS.values(), chart):
        assert "not measured" in " ".join(block(empty).lower().split())


@pytest.mark.parametrize(
    ("other", "differs"),
    [
        ((5, 6, 7), True),
        ((20, 24, 30), True),
        ((5, 6, 9), False),
        ((20, 24, 90), False),
        ((1, 30, 40), False),
        ((0, 1, 1), False),
        ((5, 6), False),
        ((), False),
    ],
)
def test_few_rounds_need_separate_ranges(other, differs):
    assert Samples((10, 12, 14)).differs_from(Samples(other)) == differs


@pytest.mark.parametrize(("lost", "differs"), [(0, True), (1, True), (2, False), (8, True)])
def test_nine_rounds_are_compared_in_pairs(lost, differs):
    own = Samples(range(10, 100, 10))
    other = Samples(value + (1 if number < lost else -1) for number, value in enumerate(own))
    assert own.differs_from(other) == other.differs_from(own) == differs


def with_web_workers(**factors):
    """The stored results, but each of these systems has this multiple of one rate, and the inverse time."""
    results = Results.load(RESULTS)
    results.is_trial = False
    results.cases["web_workers"] = Case(
        lines=[
            {"system": name, "call": call, "workers": workers, "style": "blocking", "link": "plain"}
            | {"per_s": [1_000 * factor] * 9}
            | {field: [2 / factor] * 9 for field in ("p50_ms", "worker_us", "servers_us")}
            for (name, factor), call, workers in product(factors.items(), ("write", "read"), (1, 12))
        ]
    )
    return results


@pytest.mark.parametrize(
    ("factor", "time", "rate"),
    [
        (2, "slower than Redis (1.00 ms)", "fewer than Redis (2,000)"),
        (0.5, "faster than Redis (4.00 ms)", "more than Redis (500)"),
        (1, "no clear difference from Redis (2.00 ms)", "no clear difference from Redis (1,000)"),
    ],
)
def test_sentences_are_true_whichever_system_wins(factor, time, rate):
    results = with_web_workers(totora=1, Redis=factor)
    _, *sentences = (" ".join(each.split()) for each in opening(results).split("\n* "))
    assert len(sentences) == 6
    assert sentences[0].endswith(f"takes 2.00 ms: {time}.")
    assert sentences[1].endswith(f"1,000 writes per second: {rate}.")
    readme = " ".join(headline(results).split())
    assert "changes one counter takes 2.00 ms." in readme


def test_lease_reads_are_shown_beside_confirmed_ones_with_their_guarantees():
    results = with_web_workers(totora=1, Redis=2, **{LEASED: 3})
    confirmed, leased = (" ".join(each.split()) for each in opening(results).split("\n* ")[3:5])
    assert "1,000 reads per second, each confirmed by a majority: fewer than Redis" in confirmed
    assert "more than 10 %, it answers 3,000 per second: more than Redis" in leased
    texts = [each.text for each in ET.fromstring(chart(results)).findall("{*}text")]
    first = texts.index("Reads per second, 12 workers") + 2
    assert texts[first : first + 6] == ["totora", "1,000", "totora, lease", "3,000", "Redis", "2,000"]


def test_bars_are_proportional_to_the_figures():
    image = ET.fromstring(chart(with_web_workers(totora=1, PostgreSQL=2, Redis=4)))
    _, *widths = (float(each.attrib["width"]) for each in image.findall("{*}rect"))
    assert [width / widths[0] for width in widths[:6]] == [1, 0.5, 0.25, 0.25, 0.5, 1]


@pytest.mark.parametrize("seed", range(5))
def test_pages_show_what_failed_benchmarks_have_measured(seed):
    results, chance = with_web_workers(totora=1, Redis=2), random.Random(seed)
    for case in (results.cases.setdefault(name, Case()) for name in CASES):
        case.lines = [line for line in case.lines if chance.random() < seed / 5] + [{"error": "full"}]
        case.errors = [chance.choice(["timeout", "exit code 1"])]
    text = "\n".join(block(results) for block in (*BLOCKS.values(), chart))
    assert set(re.findall(r"\*\*`bench\.(\w+)`", text)) == set(CASES)


@pytest.mark.parametrize("hanging", CASES)
def test_hanging_case_leaves_the_others_their_time(hanging):
    names, left_s = list(CASES), MINUTES * 60
    for number, name in enumerate(names):
        limit_s = time_limit_s(names[number:], left_s)
        assert limit_s >= CASES[name].usual_s - 0.001
        left_s -= limit_s if name == hanging else CASES[name].usual_s
    assert left_s >= -0.001


def test_figures_have_three_digits_and_a_range():
    assert str(Samples((234_250, 0.716, 12.34))) == "12.3 (0.72 to 234,000)"


def test_failed_case_keeps_its_measurements():
    case = run_case(["-Sc", """print('{"ms": 1}\\n{text}\\n{"error": "full"}\\n{"ms"'); 1 / 0"""], HANG_S)
    assert (case.samples("ms"), case.errors) == ((1,), ["exit code 1", "full"])


def test_hanging_case_is_killed():
    assert run_case(["-Sc", "import signal; signal.pause()"], 0).errors == ["timeout"]


def test_make_bench_runs_every_case():
    assert {path.stem for path in ROOT.glob("bench/cases/[a-z]*.py")} == set(CASES)


@pytest.mark.ci
def test_every_benchmark_has_a_short_command():
    for path in (*ROOT.glob("bench/cases/[a-z]*.py"), *ROOT.glob("bench/tools/[a-z]*.py")):
        assert callable(importlib.import_module(f"bench.{path.stem}").main)
