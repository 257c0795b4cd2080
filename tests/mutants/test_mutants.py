"""Each seeded bug breaks the property and the tests that it names."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import replace

import pytest

from tests.mutants import AREAS, BUGS, Bug
from tests.mutants.bug import InvalidPatch
from tests.mutants.hunt import SEEDS_MAX, hunt
from tests.mutants.named_tests import ROOT, locations
from totora.core import quorum

# A run that ends at a violation leaves coroutines that are never awaited.
pytestmark = [
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]

LIKELY = [bug.name for bug in BUGS.values() if bug.violates and not bug.unlikely]
SEARCHES = 8


def rotation():
    """A number that increases with each commit, or with each day if the history is not available."""
    with suppress(OSError, subprocess.CalledProcessError):
        commits = int(subprocess.check_output(["git", "rev-list", "--count", "HEAD"], cwd=ROOT))
        if commits > 1:
            return commits
    return int(time.time()) // 86_400


@pytest.mark.ci
@pytest.mark.timeout(6 * SEEDS_MAX)
@pytest.mark.parametrize("number", range(SEARCHES))
def test_random_runs_find_bug(number):
    """No seed is stored, because any change alters the runs. A few are enough, and `SEEDS_MAX` are allowed."""
    catch = hunt(LIKELY[(rotation() + number * len(LIKELY) // SEARCHES) % len(LIKELY)])
    assert catch.seed is not None, catch


@pytest.mark.ci
@pytest.mark.parametrize("area", [area for area, bugs in AREAS.items() if any(bug.tests for bug in bugs)])
def test_named_tests_fail(area):
    command = [sys.executable, "-m", "tests.mutants", "--tests", *(bug.name for bug in AREAS[area])]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert ended.stdout.count("detects it") == sum(len(bug.tests) for bug in AREAS[area])


@pytest.mark.parametrize("bug", BUGS.values(), ids=list(BUGS))
def test_patch_applies_and_is_checked(bug):
    assert bug.tests or bug.name in LIKELY
    assert set(bug.tests) <= locations().keys()
    before = {function: function.__code__ for function in bug.sources()}
    with bug.plant():
        assert all(function.__code__ is not code for function, code in before.items())
    assert all(function.__code__ is code for function, code in before.items())


def test_missing_text_is_refused():
    with pytest.raises(InvalidPatch, match="contains 'goto' 0 times"):
        Bug("none", "", "", [(quorum._majority, "goto", "")]).sources()


@pytest.mark.parametrize("wrong", ["unknown", "voters.unknown", "len()", "voters[9]"])
def test_crash_of_a_patch_does_not_count(wrong):
    bug = Bug("crash", "", "", [(quorum._majority, "len(voters)", wrong)])
    with pytest.raises(InvalidPatch, match="crashed"), bug.plant(), suppress(Exception):
        quorum._majority([1])


def test_other_property_does_not_count(monkeypatch):
    name = "vote_not_persisted"
    monkeypatch.setitem(BUGS, name, replace(BUGS[name], violates=["Lease"]))
    catch = hunt(name, range(3))
    assert catch.violated
    assert catch.seed is None


def test_page_counts_the_bugs():
    rows = re.findall(r"^\| `(\w+)` \| (\d+) \|", (ROOT / "docs/design/mutants.md").read_text(), re.MULTILINE)
    assert {area: int(count) for area, count in rows} == {area: len(bugs) for area, bugs in AREAS.items()}
    assert len(BUGS) == sum(map(len, AREAS.values())), "names are unique"
