"""Entries of rules 8 keep the outcome that they have in release 0.6.0, also if their command has not run."""

import json

import pytest

from support.ports import free_addresses
from tests.released.release import data, python
from tests.released.shelves import ROOT

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("actions", [(), ("finalize",)], ids=["held", "finalized"])
@pytest.mark.parametrize("release", ["fb31886"])
def test_command_that_has_not_run_fails_only_under_later_rules(release, actions, tmp_path):
    data(tmp_path, release, "unfinished")
    expected = json.loads((tmp_path / "expected.json").read_text())
    assert (expected["call"], expected["diverged"]) == ("generator", None)
    for checkpoint in (tmp_path / "worked").rglob("*.checkpoint"):
        checkpoint.unlink()
    words = "-m", "tests.released.unfinished", free_addresses(1)[1][1], tmp_path / "worked", *actions, "work"
    replayed = json.loads(python(*words, cwd=ROOT))
    assert "has not run" in replayed.pop("call")
    assert replayed == {"with a key": expected["with a key"], "diverged": None}
