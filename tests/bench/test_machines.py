"""Tests of the comparison of state machines."""

import json
from types import SimpleNamespace

import pytest

from bench.cases import machines
from bench.harness import loads
from bench.harness.compared_machines import Level, Stock, restock, restocking
from bench.harness.machine_loads import COUNT, MANY
from bench.report.results import Case, Results
from bench.report.tables import BLOCKS
from support.ports import free_addresses
from support.waiting import run
from tests.bench.conftest import SYSTEMS
from tests.machinery import probe
from totora import Node, Settings


def new_node(machine, **settings):
    return Node(1, free_addresses(1), machine=machine, data_dir=":memory:", settings=Settings(**settings))


def test_every_library_gets_every_load():
    measured = {(system.name, load) for system, chosen in machines.plan() for load in chosen}
    assert measured == {(name, load) for name in SYSTEMS for load in (COUNT, *machines.STOCK_LOADS)}


def test_rate_is_that_of_operations():
    answer = {"commits": 7, "commits_per_s": 3.5, "p50_ms": 1, "p99_ms": 2, "failures": 0}
    driver = SimpleNamespace(ask=lambda *_, **__: answer)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            loads, "Usage", lambda _: SimpleNamespace(cpu_us=lambda count: 1_400 / count, peak_mib=0)
        )
        found = loads.run_load(driver, [], MANY, 1)
    assert (found.per_s, found.cpu_us) == (350, 2)


@pytest.mark.parametrize("operations", [1, 3])
def test_wrong_record_ends_the_load_of_totora(operations):
    class Forgetful(Stock):
        def _restock(self, item):
            return Level(item.sku, 0, 0)

    async def scenario():
        async with new_node(Forgetful()) as node:
            with pytest.raises(RuntimeError, match="wrong record"):
                await restocking(node, operations)()

    run(scenario())


def test_small_limits_give_each_command_its_own_batch():
    async def scenario():
        async with new_node(Stock(), **machines.ONE_BY_ONE) as node:
            await restock(node, {"commands": 50})
            assert probe.applier(node).progress.batch_count == await node.query(None) == 50

    run(scenario())


def check_small_run(system, folder, capsys):
    """Run the benchmark for one system, and return its results."""
    sizes = ["--rounds=1", "--seconds=0.2", "--commands=100"]
    machines.main([*sizes, f"--folder={folder}", "--without", *set(SYSTEMS) - {system}])
    case = Case(lines=[json.loads(line) for line in capsys.readouterr().out.splitlines()])
    assert (case.distinct("error"), case.distinct("system")) == ([], [system])
    results = Results(False, "commit", "date", "hardware", [], {"machines": case})
    table = BLOCKS["machines"](results)
    assert [load for load in (COUNT, *machines.STOCK_LOADS) if f"| {load} |" not in table] == []
    return results


@pytest.mark.release
def test_small_run_of_totora_has_every_row(tmp_path, capsys):
    table = BLOCKS["restarts"](check_small_run("totora", tmp_path, capsys))
    assert table.count("commands") == 3


@pytest.mark.release
def test_small_run_of_a_library_has_every_row(library, tmp_path, capsys):
    check_small_run(library.name, tmp_path, capsys)


@pytest.mark.release
def test_library_counts_no_command_that_returns_no_record(library, tmp_path):
    with library.start(tmp_path) as session:
        answer = session.leader.ask("load", seconds=0.5, in_flight=1, via="stock", operations=1)
    assert not answer["commits"]
    assert answer["failures"]
