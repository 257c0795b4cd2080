"""Tests of the benchmark of web workers."""

import json

import pytest

from bench.cases.web_workers import Figures, Load, report
from bench.report.recording import run_case
from bench.report.results import Case, Results
from bench.report.web_workers import web_worker_ratios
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
    ("title", "system", "call", "workers"),
    [
        ("writes per second", "totora", "write", 12),
        ("confirmed reads", "totora", "read", 12),
        ("lease reads", LEASED, "read", 12),
        ("latency of a write", "totora", "write", 1),
    ],
)
def test_ratio_is_the_median_of_those_in_each_round(title, system, call, workers, capsys):
    own = rounds(100, 3, 4.5, 6, 0.5)
    figures = {"totora": rounds(1, 1, 1, 1, 1), system: own, "PostgreSQL": rounds(1, 2, 3, 4, 5)}
    report(Load(call, workers, "blocking", "plain"), figures)
    assert row(web_worker_ratios(printed(capsys)), title).endswith("| 1.50 (0.10 to 100) |")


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
