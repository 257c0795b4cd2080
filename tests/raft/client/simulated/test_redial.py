"""How often a client dials while no node accepts it. The times are simulated."""

import asyncio

import pytest

from totora import Client, Settings
from totora.classes.objects import Objects
from totora.objects import Counter
from totora.raft.client.connection import BACKOFF_MAX_NS
from totora.sim.world import World

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("size", [1, 3])
def test_an_earlier_outage_does_not_slow_the_dials_in_the_next(size, monkeypatch):
    async def scenario(world):
        dials, connect = [], world.network.connect
        monkeypatch.setattr(world.network, "connect", lambda *args: (dials.append(args), connect(*args)))

        async def dials_in_outage():
            """Their numbers in the first half second, and in ten later seconds."""
            for host in world.hosts.values():
                host.kill()
            call, counts = asyncio.ensure_future(counter.add()), []
            for seconds in 0.5, 5, 10:
                dials.clear()
                await world.sleep(seconds)
                counts.append(len(dials))
            await world.start_all()
            await call
            await world.sleep(2)
            return counts[0], counts[-1]

        await world.start_all()
        counter, ports = Counter(), world.client_ports(world.fork())
        settings = Settings(request_timeout_s=60)
        async with Client(world.nodes, objects=[counter], ports=lambda: ports, settings=settings):
            await counter.add()
            return [await dials_in_outage() for _ in range(3)]

    for early, late in World(1, size=size, machine=lambda: Objects([Counter()])).run(scenario):
        assert early >= 4
        assert late <= 1 + 10e9 / (BACKOFF_MAX_NS / 2)
