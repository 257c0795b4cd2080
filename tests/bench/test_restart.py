"""Tests of the benchmark of restarts."""

import json

import pytest

from bench.tools.restart import measure_crash

pytestmark = pytest.mark.release


def test_crashed_log_has_one_batch_for_each_write_and_no_clean_stop(tmp_path, capsys):
    writes = 5_000
    measure_crash(tmp_path, writes, runs=1)
    steps = [json.loads(line)["step"] for line in capsys.readouterr().out.splitlines()]
    assert steps == ["write", "empty", "restart"]
    assert not (tmp_path / "used/CLOSED").exists()
    (segment,) = (path.read_bytes() for path in tmp_path.glob("used/*.log"))
    # The reference says how many such batches fill a segment.
    assert writes * len(segment) / len(segment.rstrip(b"\0")) == pytest.approx(280_000, rel=0.03)
