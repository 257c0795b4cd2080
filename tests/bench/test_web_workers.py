"""Tests of the benchmark of web workers."""

import json

import pytest

from bench.cases.web_workers import Figures, Load, report
from bench.report.recording import run_case
from bench.report.results import Case, Results
from bench.report.web_workers import web_workers
from bench.systems.web.servers import LEASED, running
from support.ports import HOST
from support.waiting import HANG_S
from totora import Client


def printed(capsys):
    case = Case(lines=[json.loads(line) for line in capsys.readouterr().out.splitlines()])
    return Results(False, "commit", "date", "hardware", [], {"web_workers": case})


def rounds(*values):
    return [Figures(*[value] * len(Figures._fields)) for value in values]


def test_ratios_are_taken_within_each_round(capsys):
    report(Load("read", 12, "blocking", "plain"), {"totora": rounds(100, 3), "PostgreSQL": rounds(1, 2)})
    assert printed(capsys)["web_workers"].samples("per_s", system="totora / PostgreSQL") == (100, 1.5)


def test_lease_reads_are_a_row_beside_the_confirmed_reads(capsys):
    for workers, link in (1, "plain"), (12, "plain"), (12, "TLS"):
        report(
            Load("read", workers, "blocking", link), {"totora": rounds(workers), LEASED: rounds(3 * workers)}
        )
    rows = f"| read | totora | 1.00 | 12.0 |\n| read | {LEASED} | 3.00 | 36.0 |"
    assert rows in web_workers(printed(capsys))


@pytest.mark.release
def test_cluster_for_lease_reads_has_a_lease(tmp_path):
    with (
        running(LEASED, tmp_path / "nodes", None) as servers,
        Client({id: (HOST, port) for id, port in enumerate(servers.ports, 1)}) as client,
    ):
        assert client.wait(client.members.list, timeout_s=HANG_S).lease_s == 0.5


@pytest.mark.release
def test_small_run_measures_only_reads_with_leases(tmp_path):
    sizes = ["--rounds=2", "--seconds=0.01", "--workers=1", "--styles=blocking", "--links=TLS"]
    case = run_case(
        ["-m", "bench.web_workers", *sizes, f"--systems={LEASED}", f"--folder={tmp_path}"], 4 * HANG_S
    )
    assert case.errors == []
    # On a busy host, further lines say that a round was repeated.
    (line,) = (each for each in case.lines if "repeats" not in each)
    assert (line["system"], line["call"], len(line["per_s"])) == (LEASED, "read", 2)
