"""The event log, in processes of its own and in the simulator."""

import sqlite3
from contextlib import closing

import pytest

from examples.event_log import SETTINGS, Event, Handled, Ordered, trim_as_reported
from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.examples.process import printed, running
from totora.sim.world import World

pytestmark = pytest.mark.slow


def first_index(node) -> int:
    return max((int(line.split()[-1]) for line in node.lines if line.startswith("the log begins")), default=0)


def test_consumer_resumes_and_the_log_is_trimmed(tmp_path):
    nodes = "1={}:{}".format(*free_addresses(1)[1])
    items = [f"{number} {'x' * 2_000}" for number in range(200)]
    member = ("examples.event_log", "node", nodes, "1", str(tmp_path / "data"))
    consumer = ("examples.event_log", "consume", nodes, str(tmp_path / "orders.db"))

    with running(tmp_path / "node", *member) as node:
        eventually_in_thread("it has a log", lambda: list(tmp_path.glob("data/*.log")))
        printed("examples.event_log", "order", nodes, *items[:100])
        with running(tmp_path / "first", *consumer) as first:
            first.says("handled order 50")
        # The consumer is away for three times `snapshot_bytes`.
        printed("examples.event_log", "order", nodes, *items[100:])
    with running(tmp_path / "restarted", *member) as node, running(tmp_path / "second", *consumer) as second:
        second.says("handled order 200")
        eventually_in_thread("most entries are deleted", lambda: first_index(node) > 120)
    with closing(sqlite3.connect(tmp_path / "orders.db")) as database:
        assert [item for (item,) in database.execute("SELECT item FROM orders ORDER BY log_index")] == items


def test_member_returns_after_the_others_have_trimmed_its_next_entry():
    async def order_and_report(node):
        for _ in range(8):
            entry = await node.propose(Ordered("x" * 40_000))
        await node.propose(Handled(entry.index))
        return entry.index

    async def scenario(world):
        await world.start_all()
        leader = await world.elected()
        absent = next(host for host in world.hosts.values() if host is not leader)
        await order_and_report(leader.running)
        await absent.stop()
        trimming = [world.task(trim_as_reported(leader.running))]
        missed_index = await order_and_report(leader.running)
        await world.sleep(1)
        trimming.append(world.task(trim_as_reported(await absent.start())))
        await world.sleep(1)
        assert absent.running.status().first_index < missed_index
        await order_and_report(leader.running)
        await world.until(lambda: absent.running.status().first_index > missed_index + 1)
        for task in trimming:
            task.cancel()

    World(1, settings=SETTINGS, entry_type=Event).run(scenario)
