"""The data and the nodes of release 0.18.0 on Python 3.11 work with the present package, which needs a newer Python."""

import os
import subprocess

import pytest

from support.long_timeouts import TIMEOUTS
from support.waiting import HANG_S
from tests.released.former_python import FORMER_PYTHON, NEEDS_FORMER_PYTHON
from tests.released.release import LIVE
from tests.sqlite.moves import FORMER, Move
from tests.sqlite.real_versions import MARKS, NEWEST

pytestmark = [*MARKS, *NEEDS_FORMER_PYTHON, pytest.mark.parametrize("release", LIVE)]

# This program imports nothing from the checkout, whose syntax Python 3.11 may not understand.
FORMER_NODE = f"""
import runpy, sys, totora
assert (sys.version_info[:2], totora.__version__) == ((3, 11), "0.18.0")
totora.Settings.__init__.__kwdefaults__.update({TIMEOUTS!r})
runpy.run_module("totora.cli", run_name="__main__")
"""


class Upgrade(Move):
    """Nodes that begin with the released package on Python 3.11. `switch` gives them this checkout and its Python."""

    def __init__(self, folder, versions, package):
        super().__init__(folder, versions)
        self._package, self._former_nodes = os.fspath(package), set(self.addresses)

    def _spawn(self, words, **streams):
        options = words[words.index("--id") :]
        id = int(options[1])
        if id not in self._former_nodes:
            return super()._spawn(words, **streams)
        command = [FORMER_PYTHON, "-c", FORMER_NODE, "run", "totora.sqlite.default:service", *options]
        variables = self.environment_of(id) | {"PYTHONPATH": self._package}
        return subprocess.Popen(command, env=variables, cwd=self.folder, **streams)

    def switch(self, *ids):
        self._former_nodes -= set(ids)
        super().switch(*ids)


def test_snapshot_and_log_that_python_3_11_has_written_open(package, tmp_path):
    """The node is alone, so its rows can only come from its own files. The new Python brings its own SQLite."""
    with (move := Upgrade(tmp_path, (FORMER, NEWEST), package)).processes:
        move.begin(1)
        move.must(f"snapshot --timeout {HANG_S}")
        move.write_rows()
        move.switch(1)
        move.require_rows()
        move.write_rows()


def test_nodes_on_python_3_11_lead_and_follow_the_new_ones(package, tmp_path):
    """All nodes keep their SQLite, so that each can lead. `test_other_sqlite.py` changes it."""
    with (move := Upgrade(tmp_path, (FORMER, FORMER), package)).processes:
        move.begin(3)
        move.switch(3)
        for leader in 1, 3, 2:
            move.lead(leader)
            move.write_rows()
            move.must(f"compare --timeout {HANG_S}")
        for id in move.members:
            assert move.until(f"node {id} answers", lambda id=id: move.rows_at(id)) == move.acknowledged
        move.switch(1)
        move.switch(2)
        move.require_rows()
