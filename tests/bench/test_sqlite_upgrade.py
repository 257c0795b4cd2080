"""Tests of the benchmark of upgrades of SQLite."""

import json

import pytest

from bench.tools.sqlite_upgrade import WAYS, main
from tests.sqlite.real_versions import MARKS

pytestmark = [*MARKS, pytest.mark.release]


def test_only_other_values_make_nodes_copy_the_rows(tmp_path, capsys):
    assert main(["--megabytes", "1", "--folder", str(tmp_path)]) == 0
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [line["way"] for line in lines] == list(WAYS)
    assert [line["copies"] > 0 for line in lines] == [False, True, False]
    assert all(0 < line["pause_s"] <= line["upgrade_s"] for line in lines)
