"""Tests of the comparison of linearizable reads."""

import json
from types import SimpleNamespace

import pytest

from bench.__main__ import CASES
from bench.cases import compare
from bench.harness import loads
from bench.harness.loads import read_loads, run_reads
from bench.harness.machine import get_random, with_keys
from bench.report.results import Case, Results
from bench.report.summary import BUSY
from bench.report.tables import BLOCKS
from support.ports import free_addresses
from support.waiting import run
from tests.bench.conftest import KEYS, SYSTEMS
from totora import Node


def block_of(name, lines):
    return BLOCKS[name](Results(False, "commit", "date", "hardware", [], {"compare": Case(lines=lines)}))


def test_reads_have_their_own_table_which_shows_a_loss():
    read = str(read_loads()[0])
    lines = [
        {"system": system, "load": load, "per_s": [rate] * 3}
        for load in (BUSY, read)
        for system, rate in zip(SYSTEMS, (100, 900, 300), strict=True)
    ]
    for name, shown, hidden in ("reads", read, BUSY), ("libraries", BUSY, read):
        text = block_of(name, lines)
        assert f"| {shown} | 100 (100 to 100) | **900 (900 to 900)** | 300 (300 to 300) |" in text
        assert hidden not in text


@pytest.mark.slow
def test_make_bench_reads_a_million_keys_with_each_library(monkeypatch, tmp_path):
    measured = set()

    def note(system, chosen, seconds, _):
        measured.update((system.name, each.via, each.in_flight, each.keys, seconds) for each in chosen)

    monkeypatch.setattr(compare, "measure", note)
    monkeypatch.setattr(compare, "is_installed", lambda _: True)
    monkeypatch.setattr(compare.os, "sync", lambda: None)
    real = CASES["compare"].arguments(is_trial=False)
    compare.main([*real, "--rounds=1", "--seconds=0.01", f"--folder={tmp_path}"])
    assert measured >= {
        (system, via, in_flight, 1_000_000, 2)
        for system in SYSTEMS
        for via in ("leader reads", "follower reads")
        for in_flight in (1, 1024)
    }


@pytest.mark.parametrize("option", ["--keys=0", "--read-seconds=0"])
def test_sizes_must_be_positive(option, capsys):
    with pytest.raises(SystemExit):
        compare.main([option])
    assert "must be positive" in capsys.readouterr().err


def test_reads_run_at_a_node_that_keeps_the_named_role(monkeypatch):
    monkeypatch.setattr(loads, "run_load", lambda driver, *_: driver)
    nodes = [SimpleNamespace(process=SimpleNamespace(pid=pid)) for pid in range(3)]
    for load in read_loads():
        for leader in nodes:
            driver = run_reads(nodes, lambda leader=leader: leader, load, 1)
            assert (driver is leader) == ("at the leader" in str(load))
        with pytest.raises(RuntimeError, match="the leader changed"):
            run_reads(nodes, nodes.copy().pop, load, 1)


def test_wrong_value_ends_the_load_of_totora():
    async def scenario():
        async with Node(1, free_addresses(1), machine=with_keys(0), data_dir=":memory:") as node:
            with pytest.raises(RuntimeError, match="wrong value None"):
                await get_random(node, KEYS)()

    run(scenario())


def check_small_run(system, folder, capsys):
    sizes = ["--rounds=1", "--seconds=0.2", f"--keys={KEYS}"]
    compare.main([*sizes, "--only=read at", f"--folder={folder}", "--without", *set(SYSTEMS) - {system}])
    case = Case(lines=[json.loads(line) for line in capsys.readouterr().out.splitlines()])
    assert (case.distinct("error"), case.distinct("system")) == ([], [system])
    assert [load for load in read_loads() if f"| {load} |" not in block_of("reads", case.lines)] == []


@pytest.mark.slow
def test_small_run_of_totora_has_every_row(tmp_path, capsys):
    check_small_run("totora", tmp_path, capsys)


@pytest.mark.release
def test_small_run_of_a_library_has_every_row(library, tmp_path, capsys):
    check_small_run(library.name, tmp_path, capsys)


@pytest.mark.release
@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "follower"])
def test_library_counts_no_read_without_a_majority(library, is_leader, tmp_path):
    with library.start(tmp_path) as session:
        survivor = next(each for each in session.workers if (each is session.leader) == is_leader)
        for each in set(session.workers) - {survivor}:
            each.kill()
        answer = survivor.ask("load", seconds=0.5, in_flight=1, keys=KEYS)
    # hashicorp/raft may still count one heartbeat that each follower answered before it was killed.
    assert answer["commits"] <= (2 if library.name == "hashicorp/raft" else 0)
    assert answer["failures"]


@pytest.mark.release
def test_library_counts_no_wrong_value(library, tmp_path):
    with library.start(tmp_path) as session:
        answer = session.leader.ask("load", seconds=0.5, in_flight=1, keys=10**15)
    assert not answer["commits"]
    assert answer["failures"]
