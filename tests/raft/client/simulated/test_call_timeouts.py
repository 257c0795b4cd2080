"""The timeout of a client's call counts, however long the backlog of the state machine is."""

import asyncio

import pytest

from tests.machinery import probe
from totora import Client, Replicated, Settings, command, query
from totora.classes.objects import Objects
from totora.errors import OutcomeUnknown
from totora.sim.env.gate import spend_command_time
from totora.sim.world import World


class Importer(Replicated):
    count: int

    @command
    def add(self) -> int:
        spend_command_time()
        self.count += 1
        return self.count

    @query
    def total(self) -> int:
        return self.count


def run(scenario, size=1):
    """Each command takes 20 ms on each node, and the nodes have a timeout of 1 s."""

    async def main(world):
        await world.start_all()
        await world.elected()
        for host in world.hosts.values():
            host.command_ns = 20_000_000
        importer, ports = Importer(), world.client_ports(world.fork())
        async with Client(world.nodes, objects=[importer], ports=lambda: ports):
            await scenario(world, importer)

    World(1, size=size, settings=Settings(request_timeout_s=1), machine=lambda: Objects([Importer()])).run(
        main
    )


def backlog(importer, timeout_s, count=200):
    add = importer.add.using(timeout_s=timeout_s)
    return asyncio.gather(*(add() for _ in range(count)), return_exceptions=True)


@pytest.mark.parametrize("size", [1, 3])
def test_node_waits_as_long_as_its_client(size):
    async def scenario(world, importer):
        assert await backlog(importer, 60) == list(range(1, 201))

    run(scenario, size)


@pytest.mark.slow
def test_call_ends_at_its_timeout():
    async def scenario(world, importer):
        began_s = world.loop.time()
        assert {type(outcome) for outcome in await backlog(importer, 2.5)} == {OutcomeUnknown}
        assert 2.5 <= world.loop.time() - began_s < 2.7

    run(scenario)


@pytest.mark.slow
def test_node_stops_waiting_for_a_client_that_has_left():
    async def scenario(world, importer):
        calls = backlog(importer, 3_600, 400)
        await world.sleep(0.5)
        waiting = probe.applier(world.hosts[1].running).calls
        assert waiting.count
        world.network.cut("client", "host-1")
        world.network.reset("client", "host-1")
        await world.until(lambda: not waiting.count, within_s=2)
        world.heal()
        await calls

    run(scenario)


@pytest.mark.slow
def test_query_is_answered_behind_a_steady_backlog():
    async def scenario(world, importer):
        local = Importer()
        Objects([local]).bind(world.hosts[1].running)

        async def keep_busy():
            while True:
                await backlog(local, 60, 40)

        streams = []
        for _ in range(3):
            streams.append(asyncio.create_task(keep_busy()))
            await world.sleep(0.1)
        assert await importer.total.using(timeout_s=20)() > 0
        for stream in streams:
            stream.cancel()

    run(scenario)
