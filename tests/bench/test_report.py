"""Tests of the result file, and of the pages that are generated from it."""

import importlib
import random
import re
import sys
from importlib.util import find_spec
from xml.etree import ElementTree as ET

import pytest

from bench import __main__ as command_line
from bench.__main__ import CASES, MINUTES, RESULTS, TARGETS, check_targets, time_limit_s
from bench.harness.folders import ROOT
from bench.report import pages
from bench.report.chart import chart
from bench.report.recording import run_case
from bench.report.results import Case, Results, Samples
from bench.report.summary import BUSY, ONE_CALLER, databases, headline, opening
from bench.report.tables import BLOCKS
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


def with_systems(**factors):
    """The stored results, but each of these systems has this multiple of one rate, and the inverse time."""
    results = Results.load(RESULTS)
    results.is_trial = False
    lines = [
        {
            "system": name,
            "load": BUSY,
            "call": "mix",
            "per_s": [1_000 * factor] * 9,
            "failover_ms": [2 / factor] * 9,
        }
        for name, factor in factors.items()
    ]
    results.cases |= {name: Case(lines=lines) for name in ("compare", "failover", "sqlite_shop")}
    return results


def items_of(text):
    return [" ".join(each.split()) for each in text.split("\n* ")[1:]]


@pytest.mark.parametrize(
    ("factor", "time", "rate"),
    [
        (2, "slower than PySyncObj (1.00 ms)", "fewer than PySyncObj (2,000)"),
        (0.5, "faster than PySyncObj (4.00 ms)", "more than PySyncObj (500)"),
        (1, "no clear difference from PySyncObj (2.00 ms)", "no clear difference from PySyncObj (1,000)"),
    ],
)
def test_sentences_are_true_whichever_system_wins(factor, time, rate):
    log, failover, *_ = items_of(opening(with_systems(totora=1, PySyncObj=factor)))
    assert f": {rate}." in log
    assert failover.endswith(f"takes 2.00 ms: {time}.")


def test_readme_gives_a_single_caller_beside_the_best_case():
    results = with_systems(totora=123.4, channels=4)
    results["compare"].lines.append({"system": "totora", "load": ONE_CALLER, "per_s": [1_670]})
    assert items_of(headline(results))[0] == (
        "The log commits about 120,000 small entries per second from 1,024 concurrent callers. "
        "A single caller that waits for each entry commits about 1,700 entries per second."
    )


def test_readme_gives_the_shop_beside_postgresql():
    assert items_of(headline(with_systems(methods=0.591, apply=0.7, psycopg=1.48)))[1] == (
        "A sample web shop, written as a class like `Library`, "
        "answers about 590 mixed reads and writes per second. "
        "The same shop on replicated PostgreSQL answers about 1,500 per second."
    )


def test_readme_gives_only_the_measured_time_of_a_failover():
    assert items_of(headline(with_systems(totora=0.1)))[3].startswith(
        "Failover takes about 20 ms after `kill -9`."
    )


def test_make_bench_measures_every_figure_of_the_readme():
    results = Results.load(RESULTS)
    for name in "compare", "failover", "sqlite_shop", "tickets":
        assert results[name].command.split() == ["python", "-m", f"bench.{name}", *CASES[name].real.split()]
    assert "not measured" not in " ".join(headline(results).split())


@pytest.fixture
def repeat_failover(tmp_path, monkeypatch):
    """Return a function that runs `--only failover` on some hardware, after a whole run on "a slow machine"."""
    path = tmp_path / "results.json"
    Results(False, "first", "date", "a slow machine", [], {"compare": Case(), "failover": Case()}).save(path)
    monkeypatch.setattr(command_line, "RESULTS", path)
    monkeypatch.setattr(command_line, "run_case", lambda *_: Case("repeated"))
    monkeypatch.setattr(pages, "generate", lambda _: {})
    monkeypatch.setattr(sys, "argv", ["bench", "--only", "failover"])

    def repeat(hardware):
        current = Results(False, "second", "date", hardware, [])
        monkeypatch.setattr(command_line, "new_results", lambda _: current)
        return command_line.main()

    return repeat


def test_one_benchmark_is_repeated_on_the_same_hardware(repeat_failover):
    assert repeat_failover("a slow machine") == 0
    cases = Results.load(command_line.RESULTS).cases
    assert [(case.command, case.commit) for case in cases.values()] == [("", ""), ("repeated", "second")]


def test_one_benchmark_is_refused_on_other_hardware(repeat_failover):
    stored = command_line.RESULTS.read_bytes()
    with pytest.raises(SystemExit, match=r"a slow machine, but this is a fast machine: run `make bench`"):
        repeat_failover("a fast machine")
    assert command_line.RESULTS.read_bytes() == stored


def test_comparison_has_the_rate_of_a_connection():
    results = with_systems()
    rates = {"connection": 40, "methods": 300, "PostgreSQL": 150}
    lines = [{"system": name, "call": "book", "per_s": [rate]} for name, rate in rates.items()]
    results.cases["tickets"] = Case(lines=lines)
    assert "SQLAlchemy | 40.0 | 150 |  |\n" in databases(results)
    assert items_of(headline(results))[2] == (
        "SQLAlchemy commits about 40 transactions per second, each with a read, an update and an insert. "
        "Replicated PostgreSQL commits about 150 per second in the same run."
    )


def test_bars_are_proportional_to_the_figures():
    image = ET.fromstring(chart(with_systems(totora=1, PySyncObj=2, etcd=4)))
    _, *widths = (float(each.attrib["width"]) for each in image.findall("{*}rect"))
    assert [width / widths[1] for width in widths[:5]] == [0.5, 1, 1, 0.5, 0.25]


@pytest.mark.parametrize("seed", range(5))
def test_pages_show_what_failed_benchmarks_have_measured(seed):
    results, chance = Results.load(RESULTS), random.Random(seed)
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


@pytest.mark.parametrize(
    ("rates", "cell", "sentence"),
    [
        ([100, 150, 200], "150 (100 to 200)", "about 150"),
        ([100, 150, 201], "varies (100 to 201)", "100 to 201"),
    ],
)
def test_rounds_that_differ_too_much_have_a_range_but_no_median(rates, cell, sentence):
    results = with_systems()
    lines = [{"system": name, "load": BUSY, "per_s": rates} for name in ("totora", "PySyncObj")]
    results.cases["compare"] = Case(lines=lines, spread_max=CASES["compare"].spread_max)
    assert f"| {BUSY} | {cell} | {cell} |" in BLOCKS["libraries"](results)
    assert f"commits {sentence} small" in items_of(headline(results))[0]
    assert (">varies<" in chart(results)) == cell.startswith("varies")
    assert ('class="own"' in chart(results).split("Shop")[0]) != cell.startswith("varies")


@pytest.mark.parametrize(("highest", "is_bold"), [(2_000, True), (2_001, False)])
def test_best_figure_is_bold_only_if_it_has_a_median(highest, is_bold):
    results = with_systems()
    rates = {"totora": [1_000, 1_500, highest], "PySyncObj": [10, 11, 12]}
    lines = [{"system": name, "load": BUSY, "per_s": each} for name, each in rates.items()]
    results.cases["compare"] = Case(lines=lines, spread_max=CASES["compare"].spread_max)
    assert (f"| {BUSY} | **" in BLOCKS["libraries"](results)) == is_bold


@pytest.mark.parametrize("name", ["compare", "sqlite_shop", "shop", "tickets"])
def test_rates_of_the_readme_come_from_long_rounds(name):
    arguments = CASES[name].arguments(is_trial=False)
    assert float(arguments[arguments.index("--seconds") + 1]) >= 5


def test_failed_case_keeps_its_measurements():
    case = run_case(["-Sc", """print('{"ms": 1}\\n{text}\\n{"error": "full"}\\n{"ms"'); 1 / 0"""], HANG_S)
    assert (case.samples("ms"), case.errors) == ((1,), ["exit code 1", "full"])


def test_hanging_case_is_killed():
    assert run_case(["-Sc", "import signal; signal.pause()"], 0).errors == ["timeout"]


def test_make_bench_runs_every_case():
    assert {path.stem for path in ROOT.glob("bench/cases/[a-z]*.py")} == set(CASES)


def test_every_target_has_a_benchmark():
    assert [name for name in TARGETS if not find_spec(f"bench.{name}")] == []


def test_target_that_was_not_checked_in_time_is_missed(capsys):
    assert not check_targets(limit_s=0)
    assert capsys.readouterr().out.count("timeout") == len(TARGETS)


@pytest.mark.slow
def test_every_benchmark_has_a_short_command():
    for path in (*ROOT.glob("bench/cases/[a-z]*.py"), *ROOT.glob("bench/tools/[a-z]*.py")):
        assert callable(importlib.import_module(f"bench.{path.stem}").main)
