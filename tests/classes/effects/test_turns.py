"""No client can take the leader from the others, whether it lives or not."""

import asyncio

import pytest

from tests.classes.effects.mill import PLACES, client_at, run, work
from tests.machinery.clients import link
from totora import Client, CommandInterrupted
from totora.state.execution import usage, waiting
from totora.state.execution.order import CONFIRMATION_NS, CallOrder

pytestmark = pytest.mark.slow

SHAPES = {"one proposal": 1_000, "several": 7, "single calls": 1}
"""How many calls of a flood are started together."""


async def start_flood(world, app, count, duration_ms, together):
    calls = []
    for number in range(1, count + 1):
        calls.append(asyncio.ensure_future(app.mill.flood.using(timeout_s=600)(number, duration_ms)))
        if number % together == 0:
            await world.sleep(0.001)
    return calls


def record_executions(world):
    """The simulated times at which slow commands begin."""
    began_s = []
    sleep = world.sleepers.sleep

    def recording(duration_ns):
        began_s.append(world.loop.now_ns / 1e9)
        sleep(duration_ns)

    world.sleepers.sleep = recording
    return began_s


@pytest.mark.parametrize(
    ("place", "shape"), [*zip(PLACES, [*SHAPES, "one proposal"], strict=True), (PLACES[0], "single calls")]
)
def test_modest_client_waits_for_about_one_command(place, shape):
    async def scenario(world, app):
        async with client_at(world, world.leader().id, modest := world.machine()):
            await work(modest, 0, 0)
            began_s = record_executions(world)
            flood = await start_flood(world, app, 30, 100, SHAPES[shape])
            for _ in range(5):
                await world.sleep(0.23)
                before = len(began_s)
                await work(modest, 0, 0)
                assert len(began_s) - before <= 2
            assert not flood[-1].done()
        assert await asyncio.gather(*flood) == list(range(30)), "they keep their order"
        assert len(began_s) == 30, "none is executed again"
        assert began_s[-1] - began_s[0] < 1.05 * 2.9, "the leader is hardly ever idle"

    run(scenario, place)


@pytest.mark.parametrize(
    ("delay_ms", "interval_s", "together"), [(25, 0.1, 80), (10, 0.03, 80), (5, 0.02, 80), (10, 0.03, 7)]
)
def test_leader_is_hardly_ever_idle_despite_a_network_delay(delay_ms, interval_s, together):
    async def scenario(world, app):
        async def serve_modest():
            before = len(began_s)
            await work(modest, 0, 0)
            return len(began_s) - before

        async with client_at(world, world.leader().id, modest := world.machine()):
            await work(modest, 0, 0)
            world.network.delay_ns = lambda link, reliable=False: delay_ms * 10**6
            began_s = record_executions(world)
            flood = await start_flood(world, app, 80, 20, together)
            modest_calls = []
            while len(began_s) < 40:
                modest_calls.append(asyncio.ensure_future(serve_modest()))
                await world.sleep(interval_s)
            # It needs two round trips itself, and may wait for two of the flood, and for two commands.
            assert max(await asyncio.gather(*modest_calls)) <= 8 * delay_ms / 20 + 2
        assert await asyncio.gather(*flood) == list(range(80))
        assert began_s[40] - began_s[0] < 1.05 * 40 * 0.02

    run(scenario)


@pytest.mark.parametrize("together", [1_000, 20, 1])
def test_leader_is_not_idle_while_a_client_moves_to_it(together):
    async def scenario(world, _):
        leader = world.leader().id
        ports = world.client_ports(world.fork())
        async with Client(world.nodes, objects=(app := world.machine()), ports=lambda: ports) as client:
            connection = link(client)._connection
            connection._address_index = leader % 3
            await work(app, 0, 0)
            assert connection.end.welcome.node_id != leader
            began_s = record_executions(world)
            flood = await start_flood(world, app, 40, 100, together)
            assert await asyncio.gather(*flood) == list(range(40))
            await work(app, 0, 0)
            assert connection.end.welcome.node_id == leader
        assert began_s[-1] - began_s[0] < 1.05 * 3.9

    run(scenario)


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("is_forwarded", [False, True])
def test_calls_of_a_dead_client_stop(shape, is_forwarded):
    async def scenario(world, app):
        leader = world.leader()
        id = leader.id % 3 + 1 if is_forwarded else leader.id
        began_s = record_executions(world)
        async with client_at(world, id, dead := world.machine()):
            flood = await start_flood(world, dead, 50, 100, SHAPES[shape])
            await world.sleep(0.3)
        await asyncio.gather(*flood, return_exceptions=True)
        before = len(began_s)
        await world.sleep(1.5)
        await work(app, 0, 0, 0.2)
        await world.sleep(2)
        assert 0 < before <= len(began_s) <= before + 12
        assert leader.running.status().waiting_calls == 0

    run(scenario)


def test_dead_client_hangs_the_leader_only_once():
    async def scenario(world, app):
        began_s = record_executions(world)
        for together in 1, 3:
            began_s.clear()
            async with client_at(world, 1, dead := world.machine()):
                flood = await start_flood(world, dead, 6, 10**6, together)
                await world.sleep(0.1)
            await asyncio.gather(*flood, return_exceptions=True)
            await world.sleep(8)
            assert len(began_s) == 1

    run(scenario, size=1, limit_s=2)


def test_others_are_served_between_the_hanging_calls_of_a_client():
    async def scenario(world, app):
        async with client_at(world, 1, other := world.machine()):
            hanging = await start_flood(world, other, 3, 10**6, 3)
            for _ in hanging:
                await world.sleep(0.1)
                await work(app, 0, 0, 2.5)
            outcomes = await asyncio.gather(*hanging, return_exceptions=True)
        assert list(map(type, outcomes)) == [CommandInterrupted] * 3

    run(scenario, size=1, limit_s=2)


def test_client_that_asks_for_no_rest_holds_up_others_only_once():
    """It gets no further batch, which could push one out of the session table before it has learned of it."""

    async def scenario(world, app):
        began_s = record_executions(world)
        async with client_at(world, 1, dead := world.machine()):
            flood = await start_flood(world, dead, 50, 20, 50)
            await world.sleep(0.01)
        await asyncio.gather(*flood, return_exceptions=True)
        waits = []
        for _ in range(20):
            before = len(began_s)
            await work(app, 0, 0, 0.5)
            waits.append(len(began_s) - before)
        assert sum(commands > 2 for commands in waits) <= 1
        assert len(began_s) <= 3 + CONFIRMATION_NS / 20e6

    run(scenario, size=1)


def test_live_client_outlasts_being_taken_for_dead(monkeypatch):
    returned = []
    end_group = CallOrder.end_group

    def recording(order):
        returned.extend(works := end_group(order))
        return works

    monkeypatch.setattr(CallOrder, "end_group", recording)

    async def scenario(world, app):
        assert await asyncio.gather(*await start_flood(world, app, 8, 600, 1)) == list(range(8))
        assert returned

    for place in PLACES[1:3]:
        returned.clear()
        run(scenario, place)


def test_flood_that_fills_the_queue_keeps_no_other_client_out(monkeypatch):
    monkeypatch.setattr(waiting, "WAITING_MAX", 3)

    async def scenario(world, app):
        async with client_at(world, 1, other := world.machine()):
            flood = await start_flood(world, other, 12, 200, 1)
            assert await work(app, 0, 0, 0.5) == 0
            assert await asyncio.gather(*flood) == list(range(12))

    run(scenario, size=1)


def test_status_shows_who_has_used_the_leader_lately(monkeypatch):
    monkeypatch.setattr(usage, "CLIENTS_MAX", 2)

    async def scenario(world, app):
        leader = world.leader()
        follower = leader.id % 3 + 1
        await work(app, 1, 900)
        async with client_at(world, follower, other := world.machine()):
            await asyncio.gather(*await start_flood(world, other, 3, 100, 3))
        status = leader.running.status()
        direct, forwarded = status.busiest_clients
        assert (" at " in direct.name, forwarded.name.endswith(f"through node {follower}")) == (True, True)
        assert [each.name for each in status.busiest_commands] == ["Mill.work", "Mill.flood"]
        for used in status.busiest_clients, status.busiest_commands:
            assert [each.duration_s for each in used] == pytest.approx([0.9, 0.3], rel=0.1)
        for _ in range(3):
            async with client_at(world, leader.id, other := world.machine()):
                await work(other, 0, 10)
        names = [each.name for each in leader.running.status().busiest_clients]
        assert (names[0], len(names) <= 4) == (direct.name, True)
        await world.sleep(61)
        assert leader.running.status().busiest_clients == ()

    run(scenario)
