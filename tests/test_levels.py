"""Each level keeps its budget and its required tests, and a run records what the tests cost."""

from __future__ import annotations

import os
import random
import shutil
from pathlib import Path

import pytest

from tests import costs
from tests.costs import CHEAP, Cost, Entry, Function, Measured, function_of, updated
from tests.programs import Program
from tests.selection import Case, cheapest_detector, for_ci, for_quick, quick_quotas

MARKED = Cost(0, 0.0)
A, B = Function("a/test_a.py", "test_a"), Function("a/test_a.py", "test_b")


def same(cases, each_s):
    return Entry(Cost(cases, each_s), Cost(cases, each_s))


def collected(recorded):
    return [
        Case(f"tests/{file}::{name}[{number}]", entry.small == MARKED)
        for (file, name), entry in recorded.items()
        for number in range(entry.large.cases)
    ]


def total_s(cases, recorded):
    return sum(recorded[function_of(case.id)].large.each_s for case in cases)


@pytest.fixture
def suite():
    """Each file has cheap tests, costly ones, and marked ones that start processes."""
    rng, recorded = random.Random(0), {}
    for file in ("a/test_a.py", "a/test_b.py", "b/test_a.py", "released/test_a.py"):
        for number in range(6):
            recorded[Function(file, f"test_{number}")] = same(rng.randint(1, 4), rng.uniform(0.05, 1))
        recorded[Function(file, "test_marked")] = Entry(MARKED, Cost(2, rng.uniform(3, 5)), True)
    return recorded


# -- selection -------------------------------------------------------------------------------------


@pytest.mark.parametrize("budget_s", [3, 10, 20])
def test_quick_level_fills_its_budget_from_every_file(suite, budget_s):
    chosen = for_quick(collected(suite), quick_quotas(suite, [], budget_s))
    assert budget_s - 1 < total_s(chosen, suite) <= budget_s
    assert {function_of(case.id).file for case in chosen} == {function.file for function in suite}
    assert not any(case.is_marked for case in chosen)


def test_cheapest_unmarked_detector_runs_completely():
    marked = Function(A.file, "test_marked")
    recorded = {A: same(4, 0.5), B: same(1, 2.5), marked: Entry(MARKED, Cost(1, 0.1))}
    detector = cheapest_detector(recorded, [[marked], [B], [A]])
    assert quick_quotas(recorded, [detector], budget_s=0) == {B: 0}


def test_ci_keeps_its_budget_and_its_required_tests_and_rotates(suite):
    cases, quotas = collected(suite), quick_quotas(suite, [], 5)
    quick = for_quick(cases, quotas)
    runs = [for_ci(cases, suite, quotas, seed, budget_s=40) for seed in range(30)]
    for chosen in runs:
        assert 35 < total_s(chosen, suite) <= 40
        assert not chosen & quick
        assert {case for case in cases if "released/" in case.id} <= chosen | quick
        assert {function_of(case.id).file for case in chosen if case.is_marked} == {file for file, _ in suite}
    assert quick.union(*runs) == set(cases)
    assert for_ci(cases, suite, quotas, 0, budget_s=40) == runs[0]


def test_costly_process_test_is_required_only_if_its_folder_has_no_other():
    costly, other = Entry(MARKED, Cost(1, 100), True), Function("a/test_b.py", "test_a")
    for recorded, required in ({A: costly}, A), ({A: costly, other: Entry(MARKED, Cost(1, 5), True)}, other):
        chosen = for_ci(collected(recorded), recorded, {}, 0, budget_s=0)
        assert [function_of(case.id) for case in chosen] == [required]


@pytest.mark.parametrize("large", [Cost(3, 0.1), Cost(1, 1.0)], ids=["more cases", "longer"])
def test_ci_repeats_a_quick_test_at_its_large_size(large):
    recorded = {A: Entry(Cost(1, 0.1), large)}
    assert len(for_ci(collected(recorded), recorded, {}, 0)) == large.cases


def test_unrecorded_tests_run_and_stale_entries_do_no_harm(suite):
    new, marked = Case("tests/c/test_a.py::test_new"), Case("tests/c/test_a.py::test_long", True)
    quotas = quick_quotas(suite, [], 0)
    assert for_quick([new, marked], quotas) == {new}
    assert for_ci([new, marked], suite, quotas, 0, budget_s=0) == {marked}


# -- recording -------------------------------------------------------------------------------------


def test_file_keeps_every_kind_of_entry():
    recorded = {A: Entry(None, Cost(2, 120.0), True), B: Entry(MARKED, Cost(1, 0.0001))}
    assert costs.parse(costs.format_costs(recorded)) == recorded
    with pytest.raises(ValueError, match="line 2 "):
        costs.parse("test_a.py\n=======\n")


def test_costs_do_not_depend_on_the_speed_of_the_machine():
    old = {Function(A.file, f"test_{number}"): same(1, 1.0) for number in range(60)}
    run = {function: Measured(Cost(1, 0.5), 1) for function in old} | {A: Measured(Cost(1, 4.0), 1)}
    assert updated(old, run, is_small=True) == old | {A: same(1, 8.0)}


def test_test_that_became_cheap_returns_to_the_quick_level():
    recorded = updated({A: same(1, 9.0), B: same(1, 9.0)}, {A: Measured(Cost(1, 0.5), 1)}, is_small=False)
    assert quick_quotas(recorded, [], 0).get(A) is None
    recorded = updated(recorded, {A: Measured(Cost(1, 0.25), 1)}, is_small=True)
    assert recorded == {A: Entry(Cost(1, 0.25), Cost(1, 0.5)), B: same(1, 9.0)}


def test_cheap_functions_share_one_entry():
    run = {A: Measured(Cost(3, 1 / 64), 3), B: Measured(Cost(1, 5 / 64), 1)}
    assert updated({}, run, is_small=True) == {Function(A.file, CHEAP): same(4, 1 / 32)}


# -- with pytest -----------------------------------------------------------------------------------

SAMPLE = """
import subprocess, sys, pytest

def test_new(): pass

def test_costly(): pass

@pytest.mark.ci
def test_marked():
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.2: pass"], check=True)
"""


@pytest.fixture
def project(tmp_path: Path):
    """A project with the support code of these tests, and with three tests of its own."""
    here, tests = Path(__file__).parent, tmp_path / "tests"
    shutil.copytree(here / "mutants", tests / "mutants", ignore=shutil.ignore_patterns("test_*"))
    for name in ("__init__", "conftest", "costs", "levels", "programs", "reporting", "selection"):
        shutil.copy(here / f"{name}.py", tests)
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests\nmarkers = ci\n")
    (tests / "test_sample.py").write_text(SAMPLE)
    (tests / "costs.txt").write_text("test_sample.py\n test_costly 1 500.0 1 500.0\n test_gone 1 1.0 1 1.0\n")
    return tmp_path


def passed(project, level, *words):
    options = "-rp", "-p", "no:asyncio", f"--basetemp={project / 'temporary'}"
    with Program(["-m", "pytest", *options, *words], {**os.environ, "LEVEL": level}, cwd=project) as program:
        output = b"".join(program.communicate()).decode()
    assert program.wait() == 0, output
    return {line.partition("::test_")[2] for line in output.splitlines() if line.startswith("PASSED")}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("level", "words", "expected"),
    [
        ("quick", "", "new"),
        ("quick", "tests", "new costly"),
        ("quick", "-k costly", "costly"),
        ("quick", "tests/test_sample.py", "new costly marked"),
        ("quick", "tests/test_sample.py::test_marked", "marked"),
        ("ci", "", "costly marked"),
    ],
)
def test_command_line_overrides_the_budget(project, level, words, expected):
    assert passed(project, level, *words.split()) == set(expected.split())


@pytest.mark.ci
def test_workers_record_costs(project):
    assert passed(project, "all", "-n", "2", "--record-costs") == {"new", "costly", "marked"}
    recorded = costs.parse((project / "tests/costs.txt").read_text())
    marked = recorded[Function("test_sample.py", "test_marked")]
    assert (marked.small, marked.starts_processes) == (MARKED, True)
    assert marked.large.each_s >= 0.15
    assert Function("test_sample.py", "test_gone") not in recorded
    assert passed(project, "quick", "--record-costs") == {"new", "costly"}
