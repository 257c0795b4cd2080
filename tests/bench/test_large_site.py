"""Tests of the benchmark of a large Django site."""

import json

import pytest

from bench.tools.large_site import JOBS, main

pytestmark = pytest.mark.release


def test_small_run_compares_every_job_with_the_file(tmp_path, capsys):
    main(["--megabytes=1", "--rows=20", f"--folder={tmp_path}"])
    jobs = {each["job"]: each for each in map(json.loads, capsys.readouterr().out.splitlines())}
    assert len(jobs) == 11
    assert all(each["file_seconds"] > 0 for each in jobs.values())
    assert (jobs["iterator()"]["rows"], jobs["data migration"]["rows"]) == (1_000, 20)
    assert {"commit_s", "read_wait_s", "file_read_wait_s"} <= jobs["rebuilt table"].keys()


def test_run_continues_after_a_failed_job(tmp_path, capsys, monkeypatch):
    monkeypatch.setitem(JOBS, "iterator()", lambda site: 1 / 0)
    skipped = JOBS.keys() - {"adoption", "first start", "iterator()", "comparison"}
    assert main(["--megabytes=1", f"--folder={tmp_path}", "--skip", *skipped]) == 1
    *_, failure, last = map(json.loads, capsys.readouterr().out.splitlines())
    assert (failure, last["job"]) == ({"error": "iterator() with 1 MB: ZeroDivisionError"}, "comparison")
