"""Tests that entries of rules 6 have the effect that they have in release 0.4.0, also where later rules correct it.

The test contains no expected results: the release itself has computed them.
"""

import json

import pytest

from support.ports import free_addresses
from tests.cli.shell import totora
from tests.released.release import data, python
from tests.released.shelves import ROOT
from totora.rules import OLDEST_RULES, RULES

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("actions", [(), ("finalize",)], ids=["held", "finalized"])
@pytest.mark.parametrize("origin", ["log", "checkpoint", "snapshot", "backup"])
@pytest.mark.parametrize("release", ["3341ce1"])
def test_data_of_the_release_gives_its_state(release, origin, actions, tmp_path):
    """The new rules come into force after these entries, and do not change what is stored."""
    data(tmp_path, release, "corrected")
    expected, port = json.loads((tmp_path / "expected.json").read_text())["state"], free_addresses(1)[1][1]
    assert "overdue 100" in expected["notes"]
    assert len(expected["dead letters"]) == 2
    directory = tmp_path / {"snapshot": "with_snapshot", "backup": "restored"}.get(origin, "worked")
    if origin == "backup":
        own = f"--data={directory}", "--id=1", f"--address=127.0.0.1:{port}"
        assert totora("restore", tmp_path / "worked.backup", *own, "--write").code == 0
    elif origin != "checkpoint":
        for checkpoint in directory.glob("*.checkpoint"):
            checkpoint.unlink()
    seen = json.loads(python("-m", "tests.released.corrected", port, directory, *actions, cwd=ROOT))
    assert seen == {"state": expected, "rules": RULES if actions else OLDEST_RULES, "diverged": None}
