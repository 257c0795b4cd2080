"""The catalogue of seeded bugs, and the code that inserts them. `make mutants` checks that the bugs are detected."""

import re
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest

from tests.mutants import __main__ as command_line
from tests.mutants.bug import Bug, InvalidPatch
from tests.mutants.catalogue import AREAS, BUGS
from tests.mutants.hunt import FREQUENT, Catch, hunt
from tests.mutants.named_tests import ROOT, locations
from totora.raft.core import quorum

# A run that ends at a violation leaves coroutines that are never awaited.
pytestmark = [
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]


@pytest.mark.slow
def test_command_runs_the_named_tests_of_a_bug():
    command = [sys.executable, "-m", "tests.mutants", "--tests", AREAS["releases"][0].name]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "1 of 1 named tests detect their bug" in ended.stdout


@pytest.mark.slow
def test_other_tests_are_collected_although_the_bugs_cannot_be_imported():
    """A bug names classes and functions of the source, so renaming one breaks the import of its area."""
    others = [path for path in (ROOT / "tests").rglob("*.py") if path.parent.name not in ("mutants", "bugs")]
    users = [path for path in others if "tests.mutants" in path.read_text("utf-8")]
    assert users
    program = "import sys, pytest; sys.modules['tests.mutants.bugs'] = None; sys.exit(pytest.main())"
    command = [sys.executable, "-c", program, "--collect-only", "-q", *users]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr


@pytest.mark.parametrize("failing", [None, "run_tests", "run_quick_tests", "run_searches"])
def test_command_runs_every_check_and_fails_if_one_does(failing, monkeypatch):
    checks = ["run_tests", "run_quick_tests", "run_searches"]
    called = []

    def check(name, *_):
        called.append(name)
        return name != failing

    for name in checks:
        monkeypatch.setattr(command_line, name, partial(check, name))
    assert command_line.main([]) == (0 if failing is None else 1)
    assert called == checks


def test_search_reports_its_runs_and_fails_for_a_missed_bug(capsys):
    found = Catch("found", seed=2, runs=3)
    assert command_line.report([found])
    assert not command_line.report([found, Catch("missed", runs=500)])
    assert "1 of 2 bugs found, the median within 3 runs" in capsys.readouterr().out


def test_frequent_bugs_are_searched_for():
    assert all(BUGS[name].violates for name in FREQUENT)


@pytest.fixture(scope="module")
def left_out():
    """The bugs of whose named tests `make test` has no case."""
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-p", "no:cacheprovider"]
    unmarked = set(
        re.findall(
            r"^tests/\S+?::(test_\w+)", subprocess.check_output(command, cwd=ROOT, text=True), re.MULTILINE
        )
    )
    return {name for name, bug in BUGS.items() if unmarked.isdisjoint(bug.tests)}


@pytest.mark.slow
@pytest.mark.required
def test_make_test_contains_a_named_test_of_most_bugs(left_out):
    assert len(left_out) <= (1 - command_line.DETECTED_MIN) * len(BUGS), (
        "let these bugs name an unmarked test"
    )


@pytest.mark.slow
@pytest.mark.required
def test_make_test_contains_a_named_test_of_every_bug_of_the_release_checks(left_out):
    """Random runs have only one release, so nothing else would notice such a bug."""
    assert not left_out & {bug.name for bug in AREAS["releases"]}


@pytest.mark.slow
@pytest.mark.required
@pytest.mark.parametrize("bug", BUGS.values(), ids=list(BUGS))
def test_patch_applies_and_is_checked(bug):
    assert bug.tests
    assert set(bug.tests) <= locations().keys()
    before = {function: function.__code__ for function in bug.sources()}
    with bug.insert():
        assert all(function.__code__ is not code for function, code in before.items())
    assert all(function.__code__ is code for function, code in before.items())


def test_missing_text_is_refused():
    with pytest.raises(InvalidPatch, match="contains 'goto' 0 times"):
        Bug("none", "", "", [(quorum._majority, "goto", "")]).sources()


@pytest.mark.parametrize("wrong", ["unknown", "voters.unknown", "len()", "voters[9]"])
def test_crash_of_a_patch_does_not_count(wrong):
    bug = Bug("crash", "", "", [(quorum._majority, "len(voters)", wrong)])
    with pytest.raises(InvalidPatch, match="crashed"), bug.insert(), suppress(Exception):
        quorum._majority([1])


def test_search_continues_after_a_crash(monkeypatch):
    monkeypatch.setitem(BUGS, "crash", Bug("crash", "", "", [(quorum._majority, "len(voters)", "unknown")]))
    catch = hunt("crash", range(2))
    assert (catch.seed, catch.runs) == (None, 2)


@pytest.mark.slow
@pytest.mark.required
def test_other_property_does_not_count(monkeypatch):
    name = "vote_not_persisted"
    monkeypatch.setitem(BUGS, name, replace(BUGS[name], violates=["Lease"]))
    catch = hunt(name, range(3))
    assert catch.violated
    assert catch.seed is None


def test_bug_names_are_unique():
    assert len(BUGS) == sum(map(len, AREAS.values()))
