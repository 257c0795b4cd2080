"""Tests of the benchmark of indexes."""

import json

import pytest

from bench.tools.indexes import main, targets

EQUAL = dict.fromkeys(("insert_us", "change_us", "other_us", "lookup_us", "start_s", "few_us", "many_us"), 10)


@pytest.mark.release
def test_small_run_judges_each_target(tmp_path, capsys):
    code = main(
        ["--rows=40", "--calls=10", "--rounds=1", "--kinds", "tables", "declared", f"--folder={tmp_path}"]
    )
    tables, declared, *judged = map(json.loads, capsys.readouterr().out.splitlines())
    assert (tables["kind"], declared["kind"], len(judged)) == ("tables", "declared", 7)
    assert all(each[name] > 0 for each in (tables, declared) for name in (*EQUAL, "memory_mib"))
    assert code == (not all(each["is_met"] for each in judged))


@pytest.mark.parametrize(
    ("name", "met", "missed"),
    [
        ("change_us", 13, 14),
        ("lookup_us", 13, 14),
        ("start_s", 10, 11),
        ("many_us", 50, 51),
        ("elections", 0, 1),
    ],
)
def test_missed_target_is_found(name, met, missed):
    for value, count in (met, 0), (missed, 1):
        results = targets(EQUAL | {"elections": 0, name: value}, EQUAL)
        assert sum(result > limit for result, limit in results.values()) == count
