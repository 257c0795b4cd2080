"""Tests of the benchmark of `SqliteMachine`."""

import json

import pytest

from bench.report.results import Case
from bench.tools.sqlite import cluster_and_client, main, report_elections

pytestmark = pytest.mark.release


def test_small_run_has_every_step_and_misses_a_target(tmp_path, capsys):
    """The start of Python alone reads more than 5 % of such a small state."""
    assert main(["--rounds=1", "--seconds=0.05", "--state-mib=1", f"--folder={tmp_path}"]) == 1
    case = Case(lines=[json.loads(line) for line in capsys.readouterr().out.splitlines()])
    assert case.distinct("error") == []
    assert case.distinct("system")[:3] == ["SQLite alone", "SQLite alone, without savepoints", "totora"]
    assert min(case.samples("per_s")) > 0
    assert len(case.samples("peak_mib")) == 6
    assert case.samples("read_percent")[0] > 5


def test_election_is_explained(tmp_path, capsys):
    with cluster_and_client(tmp_path) as (cluster, _):
        assert report_elections(cluster, first_term=0) > 0
    explanation = capsys.readouterr().err
    assert "asks whether it could win an election" in explanation
    assert "became the leader" in explanation
