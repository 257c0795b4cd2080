"""`SqliteMachine` on real nodes, which are killed, lose their file, and get a new release."""

import asyncio
import shutil
import subprocess
import sys
import threading
from functools import partial
from itertools import count

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.settling import settled
from support.waiting import HANG_S, eventually, run
from tests.machinery.nodes import QUICK
from tests.machinery.pages import ROOT
from tests.sqlite.files import ROWS, rows_in
from tests.sqlite.shop import Ledger, PricedLedger
from totora import Client, CommandFailed, Node, NodeStopped, QueryFailed, Settings, Unavailable

pytestmark = pytest.mark.slow

PATIENT = Settings(request_timeout_s=HANG_S)


def start_node(processes, nodes, folder, id):
    listed = ",".join(f"{each}={host}:{port}" for each, (host, port) in nodes.items())
    processes.start(id, [sys.executable, "-m", "tests.sqlite.shop", str(id), listed, str(folder / str(id))])


@pytest.fixture
def processes(tmp_path):
    with Processes(tmp_path, partial(subprocess.Popen, cwd=ROOT)) as running:
        yield running


def test_repeated_request_gets_its_result_after_a_crash(processes, tmp_path):
    nodes = free_addresses(1)

    async def scenario():
        start_node(processes, nodes, tmp_path, 1)
        async with Client(nodes, machine=Ledger, settings=PATIENT) as client:
            await client.apply("a")
            pending = asyncio.gather(*map(client.apply, ("b", "bad", "crash", "c")), return_exceptions=True)
            await asyncio.to_thread(processes.wait, 1)
            start_node(processes, nodes, tmp_path, 1)
            b, bad, crash, c = await pending
            assert (b, repr(bad.error), crash, c) == (2, "ValueError('bad')", 3, 4)
            assert await client.query("SELECT count(*) FROM rows") == [(4,)]

    run(scenario())


def test_each_command_takes_effect_once_in_spite_of_kills(processes, tmp_path):
    nodes = free_addresses(3)
    start = partial(start_node, processes, nodes, tmp_path)
    acknowledged = {}
    stopping = asyncio.Event()

    async def write(client, writer):
        for number in count():
            name = f"{'bad' if number % 10 == 9 else 'row'} {writer} {number} {'x' * 200}"
            try:
                acknowledged[await client.apply(name)] = name
            except CommandFailed:
                assert name.startswith("bad")
            if stopping.is_set():
                return
            await asyncio.sleep(0.02)

    async def grow(rows):
        goal = len(acknowledged) + rows
        await eventually("commands succeed", lambda: len(acknowledged) >= goal)

    async def scenario():
        for id in nodes:
            start(id)
        async with Client(nodes, machine=Ledger, settings=PATIENT) as client:
            leader = (await settled(client, processes)).id
            async with asyncio.TaskGroup() as writers:
                for writer in range(8):
                    writers.create_task(write(client, writer))
                await grow(50)
                processes.kill(leader)
                await grow(300)  # The others compact their logs, so it will need a snapshot.
                start(leader)
                await grow(50)
                processes.kill_all()
                shutil.rmtree(tmp_path / "2/machine")
                for id in nodes:
                    start(id)
                await grow(50)
                stopping.set()
            await settled(client, processes)
        for id in nodes:
            assert rows_in(tmp_path / str(id)) == sorted(acknowledged.items())

    run(scenario())


def test_migration_runs_at_the_same_entry_on_all_nodes(tmp_path):
    addresses = free_addresses(3)
    nodes = {}

    async def start(id, kind):
        if id in nodes:
            await nodes[id].stop()
        nodes[id] = Node(id, addresses, machine=kind(), data_dir=tmp_path / str(id), settings=QUICK)
        await nodes[id].start()

    async def scenario():
        try:
            for id in addresses:
                await start(id, Ledger)
            await nodes[1].apply("a")
            for id in (1, 2):
                await start(id, PricedLedger)
            await nodes[1].apply("b")
            assert await nodes[1].query(ROWS) == [(1, "a"), (2, "b")]
            await start(3, PricedLedger)
            await eventually("it has migrated", lambda: len(rows_in(tmp_path / "3")[0]) == 3)
            await start(2, PricedLedger)
            await nodes[2].apply("c")
            await nodes[3].stop()
            shutil.rmtree(tmp_path / "3/machine")
            await start(3, PricedLedger)
            for node in nodes.values():
                assert await node.query(ROWS) == [(1, "a", 10), (2, "b", 20), (3, "c", None)]
        finally:
            for node in nodes.values():
                await node.stop()

    run(scenario())


def test_errors_of_queries_and_migrations_leave_the_node_running(tmp_path):
    addresses = free_addresses(1)
    broken = type("Ledger", (Ledger,), {"migrations": {2: "UPDATE rows SET name = json(name)"}})

    async def scenario():
        async with Node(1, addresses, machine=Ledger(), data_dir=tmp_path, settings=QUICK) as node:
            with pytest.raises(QueryFailed, match="a query cannot change"):
                await node.query("DELETE FROM rows")
            await node.apply("a")
        async with Node(1, addresses, machine=broken(), data_dir=tmp_path, settings=QUICK) as node:
            assert await node.query(ROWS) == [(1, "a")]
            assert "migrations[2] has failed in line 1" in node.status().upgrade.failed_migration
        async with Node(1, addresses, machine=PricedLedger(), data_dir=tmp_path, settings=QUICK) as node:
            assert await node.query(ROWS) == [(1, "a", 10)]

    run(scenario())


@pytest.mark.parametrize("end", ["timeout", "stop", "disconnection"])
def test_endless_query_ends_when_nobody_waits_for_it(end):
    endless = "WITH RECURSIVE up(n) AS (SELECT 1 UNION ALL SELECT n FROM up) SELECT count(*) FROM up"
    has_begun = threading.Event()

    class Watched(Ledger):
        def query(self, sql: str) -> list:
            has_begun.set()
            return super().query(sql)

    async def scenario():
        async with Node(1, free_addresses(1), machine=Watched(), settings=QUICK, data_dir=":memory:") as node:
            await node.apply("a")
            if end == "timeout":
                while not has_begun.is_set():  # On a busy machine, it may time out before its turn.
                    with pytest.raises(Unavailable):
                        await node.query(endless, timeout_s=0.1)
                await node.apply("b")
                assert await node.query(ROWS) == [(1, "a"), (2, "b")]
            elif end == "disconnection":
                async with Client({1: node.address}, machine=Watched) as client:
                    answer = asyncio.ensure_future(client.query(endless, timeout_s=2 * HANG_S))
                    await eventually("the query runs", has_begun.is_set)
                    answer.cancel()
                assert await node.query(ROWS) == [(1, "a")]
            else:
                answer = asyncio.ensure_future(node.query(endless, timeout_s=2 * HANG_S))
                await eventually("the query runs", has_begun.is_set)
                await node.stop()
                with pytest.raises(NodeStopped):
                    await answer
        assert await node.stopped() is None

    run(scenario())


def test_new_cluster_has_the_latest_tables_before_its_first_command():
    async def scenario():
        async with Node(
            1, free_addresses(1), machine=PricedLedger(), settings=QUICK, data_dir=":memory:"
        ) as node:
            assert await node.query("SELECT count(price) FROM rows") == [(0,)]

    run(scenario())
