"""Tests of the benchmark of transactional classes."""

import json

import pytest

from bench.report.results import Case
from bench.tools.transactions import main

pytestmark = pytest.mark.release

SCANS = [f"{module}_{call}_us" for module in ("ledgers", "model_ledgers") for call in ("query", "command")]
FIELDS = "service_us", "node_us", "memory_mib", "restart_s", "pause_ms", "migration_s", "elections", *SCANS


def test_small_run_has_every_figure(tmp_path, capsys):
    main(["--rows=200", "--transfers=80", "--rounds=1", f"--folder={tmp_path}"])
    case = Case(lines=[json.loads(line) for line in capsys.readouterr().out.splitlines()])
    assert case.distinct("error") == []
    for kind in ("plain", "transactional"):
        assert [field for field in FIELDS if not case.samples(field, kind=kind)] == []
