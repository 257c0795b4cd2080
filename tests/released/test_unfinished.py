"""Entries of rules 8 keep the outcome that they have in release 0.6.0, also if their command has not run."""

import json
import shutil

import pytest

from support.ports import free_addresses
from tests.released.release import python
from tests.released.shelves import ROOT

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("release", ["fb31886"])
def test_command_that_has_not_run_fails_only_under_later_rules(package, tmp_path):
    port = free_addresses(1)[1][1]

    def run(name, *actions, source=None):
        words = "-m", "tests.released.unfinished", port, tmp_path / name, *actions
        return json.loads(python(*words, cwd=ROOT, source=source))

    run("held", source=package)
    shutil.copytree(tmp_path / "held", tmp_path / "worked")
    expected = run("worked", "work", source=package)
    assert (expected["call"], expected["diverged"]) == ("generator", None)
    assert run("held", "work") == expected

    for checkpoint in (tmp_path / "worked").rglob("*.checkpoint"):
        checkpoint.unlink()
    replayed = run("worked", "finalize", "work")
    assert "has not run" in replayed.pop("call")
    assert replayed == {"with a key": expected["with a key"], "diverged": None}
