"""A simulated run in which power, processes and links fail."""

from collections.abc import Callable

from totora.errors import RaftError
from totora.sim.world import World


def append_under_faults(
    world: World, acknowledge: Callable[[int], None] = lambda index: None, *, rounds: int
) -> None:
    """Append through all nodes while power, processes and links fail. Then check that every node reads the same entries."""
    rng = world.fork()
    acknowledged: dict[int, str] = {}

    async def append(number: int) -> None:
        up = [host for host in world.hosts.values() if host.up]
        if not up:
            return
        node = up[int(rng.random() * len(up))].running
        try:
            entry = await node.propose(f"entry {number}", timeout_s=0.5 + 2 * rng.random())
        except RaftError:
            return
        acknowledge(entry.index)
        acknowledged[entry.index] = entry.value

    async def disturb() -> None:
        host = world.hosts[1 + int(rng.random() * len(world.hosts))]
        kind = int(rng.random() * 7)
        if not host.up:
            await host.start()
        elif kind == 0:
            host.lose_power()
        elif kind == 1:
            host.kill()
        elif kind == 2:
            host.gate.crash_after = int(rng.random() * 40)
        elif kind == 3:
            world.isolate(host.id)
        elif kind == 4:
            world.network.reset(host.name, "host-1" if host.id != 1 else "host-2")
        else:
            world.heal()

    async def scenario(world: World) -> None:
        await world.start_all()
        number = 0
        for _ in range(rounds):
            tasks = []
            for _ in range(int(rng.random() * 4)):
                number += 1
                tasks.append(world.loop.create_task(append(number)))
            await world.sleep(rng.random() * 0.3)
            if rng.random() < 0.3:
                await disturb()
        world.heal()
        for host in world.hosts.values():
            host.gate.crash_after = None
            if not host.up:
                await host.start()
        await world.elected()
        await world.sleep(5)
        for host in world.hosts.values():
            found = {entry.index: entry.value async for entry in host.running.entries()}
            assert found.items() >= acknowledged.items(), f"node {host.id} lacks what was acknowledged"
            assert len(set(found.values())) == len(found), "nothing stands in the log twice"
        await world.stop_all()

    world.run(scenario)
