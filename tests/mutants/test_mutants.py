"""Each seeded bug breaks the property and the tests that it names."""

from __future__ import annotations

import re
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace

import pytest

from tests import costs
from tests.mutants import AREAS, BUGS, Bug
from tests.mutants.bug import InvalidPatch
from tests.mutants.detectors import DETECTED_MIN, in_make_test, locations
from tests.mutants.hunt import hunt
from tests.mutants.named_tests import ROOT
from totora.core import quorum

# A run that ends at a violation leaves coroutines that are never awaited.
pytestmark = [
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]

FREQUENT = (
    "vote_not_persisted",
    "vote_leaves_before_it_is_durable",
    "consent_claimed_without_it",
    "pre_vote_counted_as_vote",
    "read_without_a_majority",
    "leader_counts_itself_before_its_sync",
    "condition_not_checked",
    "write_not_synced",
)
"""Bugs that most runs find. Any change of the code alters the runs, so a test for others would fail by chance."""


def run(*arguments):
    command = [sys.executable, "-m", "tests.mutants", *arguments]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.mark.ci
def test_random_runs_find_frequent_bugs():
    for name in FREQUENT:
        catch = hunt(name, range(30))
        assert catch.seed is not None, catch


@pytest.mark.ci
def test_search_reports_its_runs():
    assert "1 of 1 bugs found" in run(FREQUENT[0], "--seeds", "30")


@pytest.mark.ci
@pytest.mark.parametrize("area", AREAS)
def test_named_tests_fail(area):
    output = run("--tests", *(bug.name for bug in AREAS[area]))
    assert output.count("detects it") == sum(len(bug.tests) for bug in AREAS[area])


def test_make_test_contains_a_named_test_of_most_bugs():
    missing = BUGS.keys() - in_make_test(costs.read()).keys()
    assert len(missing) <= (1 - DETECTED_MIN) * len(BUGS), "let these bugs name a cheaper test"


@pytest.mark.ci
def test_make_test_detects_most_bugs():
    assert f" of {len(BUGS)} bugs" in run("--quick")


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


def test_other_property_does_not_count(monkeypatch):
    name = "vote_not_persisted"
    monkeypatch.setitem(BUGS, name, replace(BUGS[name], violates=["Lease"]))
    catch = hunt(name, range(3))
    assert catch.violated
    assert catch.seed is None


def test_page_counts_the_bugs():
    rows = re.findall(r"^\| `(\w+)` \| (\d+) \|", (ROOT / "docs/design/testing.md").read_text(), re.MULTILINE)
    assert {area: int(count) for area, count in rows} == {area: len(bugs) for area, bugs in AREAS.items()}
    assert len(BUGS) == sum(map(len, AREAS.values())), "names are unique"
