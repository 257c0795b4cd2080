"""If one rule draws the leadership to a node and another pushes it away, the leadership comes to rest.

Each cell has three nodes with SQLite methods, and callers of two releases. Node 1 is the one that the rules are about.
"""

import asyncio
import sqlite3
from contextlib import suppress
from itertools import product

import pytest

from totora import Client, InvalidRequest, RaftError, Settings, command
from totora.raft.node.health.handover import Handover
from totora.raft.node.health.space import Space
from totora.sim import World
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

DURATION_S = 40
PULLS = "priority", "needed release", "older SQLite"
PUSHES = "nothing", "newer SQLite", "slow disk", "full disk", "repairs", "another's priority"
CHANGES_MAX = 2
UNSETTLED = {("needed release", "slow disk"): 18, ("needed release", "full disk"): 12}
"""In these pairs, the only alternative is to refuse the new calls.

The number of changes depends on the timing. With the slow disk, it is 13 to 18 for seven of eight seeds, and 28 for one.
"""


def former_release():
    class Store(SqlDatabase):
        tables = "CREATE TABLE bookings (name)"

        @command
        def book(self) -> None:
            self.db.execute("INSERT INTO bookings VALUES ('Emma')")

    return Store


def new_release():
    class Store(former_release()):
        @command
        def pay(self) -> None:
            self.book.direct()

    return Store


def fill_first_disk(monkeypatch):
    """Imitate a full disk at node 1, because a simulated disk has no size that a node could measure."""
    monkeypatch.setattr(Space, "is_full", property(lambda space: space._node.engine.raft.id == 1))
    monkeypatch.setattr(
        Handover,
        "_safe_successors",
        lambda _, reports: {peer: 1 for peer, report in reports.items() if not report.is_full},
    )


async def call_until(world, end_ns, store, method):
    """Call a method again and again, and return the errors."""
    errors, ports = [], world.client_ports(world.fork())
    async with Client(world.addresses, machine=store, ports=lambda: ports):
        while world.loop.now_ns < end_ns:
            try:
                await getattr(store, method)()
            except RaftError as error:
                errors.append(error)
            await world.sleep(0.4)
    return errors


async def repair_until(world, end_ns):
    while world.loop.now_ns < end_ns:
        with suppress(RaftError):
            await world.hosts[1].running.repair()
        await world.sleep(8)


@pytest.mark.parametrize(
    ("pull", "push"), [pair for pair in product(PULLS, PUSHES) if pair != ("older SQLite", "newer SQLite")]
)
def test_leadership_comes_to_rest(pull, push, monkeypatch):
    former = former_release()
    new, method = (new_release(), "pay") if pull == "needed release" else (former, "book")

    async def restart_first(world):
        first = world.hosts[1]
        await first.stop()
        world.machine = new
        first.priority = 5 if pull == "priority" else 0
        with monkeypatch.context() as patch:
            if push == "newer SQLite":
                patch.setattr(sqlite3, "sqlite_version", "3.99.0")
            elif pull == "older SQLite":
                patch.setattr(sqlite3, "sqlite_version", "3.38.0")
            await first.start()

    async def scenario(world):
        world.hosts[2].priority = int(push == "another's priority")
        await world.start_all()
        await world.elected()
        await world.sleep(1)
        await restart_first(world)
        await world.sleep(4)
        if push == "slow disk":
            world.hosts[1].writer.delay_ns = 300_000_000, 400_000_000
        elif push == "full disk":
            fill_first_disk(monkeypatch)
        term = (await world.elected()).raft.current_term
        end_ns = world.loop.now_ns + DURATION_S * 10**9
        work = [call_until(world, end_ns, former(), "book"), call_until(world, end_ns, new(), method)]
        if push == "repairs":
            work.append(repair_until(world, end_ns))
        former_errors, new_errors, *_ = await asyncio.gather(*map(world.task, work))

        assert (await world.elected()).raft.current_term - term <= UNSETTLED.get((pull, push), CHANGES_MAX)
        assert former_errors == []
        if (pull, push) == ("needed release", "newer SQLite"):
            assert new_errors
            assert all(
                isinstance(each, InvalidRequest) and "newer SQLite" in str(each) for each in new_errors
            )
        elif (pull, push) not in UNSETTLED:
            assert new_errors == []

    World(1, machine=former, settings=Settings(hold=True)).run(scenario)
