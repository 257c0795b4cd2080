"""Tests of the benchmark of web workers."""

import json

import pytest

from bench.cases.web_workers import Figures, Load, report
from bench.report.recording import run_case
from bench.report.results import Case, Results
from bench.report.web_workers import web_worker_ratios, web_worker_targets
from bench.systems.web.servers import LEASED, running
from support.ports import HOST
from support.waiting import HANG_S
from totora import Client


def printed(capsys):
    case = Case(lines=[json.loads(line) for line in capsys.readouterr().out.splitlines()])
    return Results(False, "commit", "date", "hardware", [], {"web_workers": case})


def rounds(*values):
    return [Figures(*[value] * len(Figures._fields)) for value in values]


def row(text, title):
    return next(line for line in text.splitlines() if line.startswith(f"| {title}"))


@pytest.mark.parametrize(
    ("title", "system", "call", "workers", "met", "missed"),
    [
        ("writes per second", "totora", "write", 12, 1.5, 1.49),
        ("confirmed reads", "totora", "read", 12, 0.85, 0.84),
        ("lease reads", LEASED, "read", 12, 1.4, 1.39),
        ("latency of a write", "totora", "write", 1, 1.2, 1.21),
    ],
)
def test_target_is_judged_by_the_median_of_nine_rounds(title, system, call, workers, met, missed, capsys):
    for ratio, count, verdict in (met, 9, ""), (missed, 9, ": **missed**"), (met, 8, ": too few rounds"):
        theirs = range(1, count + 1)
        own = [ratio * value for value in theirs]
        own[0], own[-1] = 100.0, 0.1
        report(
            Load(call, workers, "blocking", "plain"), {system: rounds(*own), "PostgreSQL": rounds(*theirs)}
        )
        found = row(web_worker_targets(printed(capsys)), title)
        assert f"| {ratio:.2f} (" in found
        assert found.endswith(f" {met}{verdict} |")


def test_lease_reads_are_rows_beside_the_confirmed_reads_of_the_transactional_class(capsys):
    rates = {"totora": 1, LEASED: 3, "totora (Replicated)": 5, "PostgreSQL": 2, "Redis": 4}
    report(Load("read", 12, "blocking", "plain"), {name: rounds(rate) for name, rate in rates.items()})
    postgresql, plain, redis = web_worker_ratios(printed(capsys)).split("\n\n")
    found = [row(text, title) for text in (postgresql, redis) for title in ("confirmed reads", "lease reads")]
    assert [each.split()[-2] for each in found] == ["0.50", "1.50", "0.25", "0.75"]
    assert "lease" not in plain


@pytest.mark.ci
def test_cluster_for_lease_reads_has_a_lease(tmp_path):
    with (
        running(LEASED, tmp_path / "nodes", None) as servers,
        Client({id: (HOST, port) for id, port in enumerate(servers.ports, 1)}) as client,
    ):
        assert client.wait(client.members.list, timeout_s=HANG_S).lease_s == 0.5


@pytest.mark.ci
def test_small_run_measures_only_reads_with_leases(tmp_path):
    sizes = ["--rounds=2", "--seconds=0.01", "--workers=1", "--styles=blocking", "--links=TLS"]
    case = run_case(
        ["-m", "bench.web_workers", *sizes, f"--systems={LEASED}", f"--folder={tmp_path}"], 4 * HANG_S
    )
    assert case.errors == []
    (line,) = case.lines
    assert (line["system"], line["call"], len(line["per_s"])) == (LEASED, "read", 2)
