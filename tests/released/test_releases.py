"""Tests that the steps of adding a release are complete. `tests/released/__init__.py` lists them."""

import tarfile
from fnmatch import fnmatch

import pytest

from tests.released.release import HERE, LIVE, RELEASES, RULES_OF
from totora.rules import OLDEST_RULES


def test_oldest_rules_are_those_of_the_last_release():
    assert RULES_OF[RELEASES[-1]] == OLDEST_RULES, "raise OLDEST_RULES, and delete what no stored entry needs"


def test_only_the_last_release_runs_beside_this_one():
    assert RELEASES[-1:] == LIVE


def test_each_folder_is_a_release():
    assert {path.parent.name for path in HERE.glob("*/programs.tar.xz")} == set(RELEASES)


@pytest.mark.parametrize("name", ["interface.json", "paths.txt", "http.json"])
def test_only_the_last_release_has_its_interface(name):
    assert [path.parent.name for path in HERE.glob(f"*/{name}")] == [RELEASES[-1]]


def test_only_releases_that_run_beside_this_one_keep_their_package():
    def has_only_writers(release):
        with tarfile.open(HERE / release / "programs.tar.xz") as archive:
            return all(fnmatch(member.name, "write_*.py") for member in archive)

    assert tuple(each for each in RELEASES if not has_only_writers(each)) == LIVE
