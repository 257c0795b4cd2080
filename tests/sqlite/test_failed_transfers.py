"""A leader pauses its attempts to hand over to another release, also if they fail."""

import asyncio
import sys
from contextlib import suppress
from itertools import pairwise
from types import ModuleType

import pytest

from totora import Client, RaftError, Settings
from totora.sim import World
from totora.sim.env.clock import MS

OLD = """
from totora import SqliteMachine, command

class Shop(SqliteMachine):
    tables = "CREATE TABLE orders (number)"

    @command
    def order(self) -> None:
        self.db.execute("INSERT INTO orders VALUES (1)")
"""
NEW = f"""{OLD}
    @command
    def refund(self) -> None:
        self.db.execute("INSERT INTO orders VALUES (-1)")
"""
DURATION_S = 130


@pytest.mark.slow
def test_pause_grows_if_the_only_node_that_knows_a_command_cannot_win(monkeypatch):
    """Node 3 syncs so slowly that it begins its election only after the leader has given up, and appended more."""

    def release(source):
        module = ModuleType("edited_shop")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(source, vars(module))  # noqa: S102
        module.Shop.__totora_methods__.signature  # noqa: B018  It reads the annotations in this module.
        return module.Shop

    async def scenario(world):
        async def keep_calling(machine, command, pause_s):
            async with Client(world.nodes, machine=machine, ports=lambda: world.client_ports(world.fork())):
                while world.loop.now_ns < end_ns:
                    with suppress(RaftError):
                        await command()
                    await world.sleep(pause_s)

        for id, host in world.hosts.items():
            world.machine = new if id == 3 else old
            await host.start()
        if (leader := await world.elected()).id != 1:
            await leader.running.transfer(1)
        await world.sleep(3)
        world.hosts[3].writer.delay_ns = 600 * MS, 600 * MS
        end_ns = world.loop.now_ns + DURATION_S * 1_000 * MS
        site, canary = old(), new()
        await asyncio.gather(keep_calling(site, site.order, 0.25), keep_calling(canary, canary.refund, 2))
        attempts_ns = [ns for ns, _, event, _ in world.log if event == "release_needed"]
        assert len(attempts_ns) >= 3
        assert max(later - earlier for earlier, later in pairwise([*attempts_ns, end_ns])) > 30_000 * MS

    old, new = release(OLD), release(NEW)
    World(1, settings=Settings(segment_bytes=1 << 18)).run(scenario)
