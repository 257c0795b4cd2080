"""Tests of nodes that find each other by a DNS name, in virtual time.

All hosts use the same command, and faults happen during the discovery.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest

from tests.machinery.marks import marked
from totora.errors import ConfigurationError, NodeStopped
from totora.facade.node import Node
from totora.raft.api.discovery_names import Discovery
from totora.raft.core.configuration import Configuration
from totora.raft.storage.identity import read_identity
from totora.sim.env.gate import Gate
from totora.sim.world import PORT, Host, World, read_all
from totora.types import Address

pytestmark = pytest.mark.slow


class Named:
    """A world whose hosts find each other by the name `raft`, which resolves to the addresses of the hosts in `listed`."""

    def __init__(self, world: World, expect: int = 3) -> None:
        self.world = world
        self.listed: list[Address] = []
        self.known = True
        for host in world.hosts.values():
            address = world.addresses[host.id]
            host.discovery = Discovery([("raft", PORT)], expect, address, self.resolve)

    async def resolve(self, name: Address) -> Sequence[Address]:
        assert name == ("raft", PORT)
        if not self.known:
            raise OSError("Name or service not known")
        return self.listed

    def start(self, *ids: int) -> dict[int, asyncio.Task[Any]]:
        """Begin to start the nodes, and return the tasks. A node that still looks for others has not started."""
        for id in ids:
            if self.world.addresses[id] not in self.listed:
                self.listed.append(self.world.addresses[id])
        return {id: self.world.loop.create_task(self.world.hosts[id].start()) for id in ids}

    def logged(self, *events: str) -> list[tuple[int, str, Any]]:
        return [
            (fields["node"], event, fields.get("why"))
            for _, _, event, fields in self.world.log
            if not events or event in events
        ]


def play[R](scenario: Callable[[Named], Awaitable[R]], seed: int = 1, *, size: int = 3, expect: int = 3) -> R:
    async def named(world: World) -> R:
        return await scenario(Named(world, expect))

    return World(seed, size=size).run(named)


async def done(tasks: dict[int, asyncio.Task[Any]]) -> None:
    await asyncio.wait(tasks.values())
    for task in tasks.values():
        task.result()


def founded(host: Host) -> bytes | None:
    """Return the id of the cluster from the first entry of the log on this disk."""
    return Configuration.decode(read_all(host.disk)[0].payloads()[0]).cluster_id


async def values(host: Host) -> list[str]:
    return [entry.value async for entry in host.running.entries()]


def test_slow_names_are_resolved_at_the_same_time() -> None:
    """Each lookup takes as long as it does while the first name server is down."""

    async def scenario(world: World) -> None:
        async def resolve(name: Address) -> Sequence[Address]:
            await world.sleep(5.001)
            return [name]

        for host in world.hosts.values():
            host.discovery = Discovery(list(world.addresses.values()), 5, world.addresses[host.id], resolve)
        tasks = {id: world.loop.create_task(host.start()) for id, host in world.hosts.items()}
        await world.sleep(24)
        assert all(task.done() for task in tasks.values()), "one name after the other would take 25 s a round"
        await done(tasks)
        await world.elected()
        await world.stop_all()

    World(1, size=5).run(scenario)


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_shared_name_bootstraps_one_cluster(size: int) -> None:
    """All nodes begin with the same list of members, which contains their data directories. Then they accept requests."""

    async def scenario(named: Named) -> None:
        world = named.world
        await done(named.start(*world.hosts))
        assert world.loop.now_ns < 5e9, "it takes a few rounds"
        leader = await world.elected()
        await leader.running.propose("x")
        lists = {read_identity(host.disk).nodes for host in world.hosts.values()}
        (nodes,) = lists
        assert [node.id for node in nodes] == list(world.hosts)
        assert [node.store_id for node in nodes] == [
            read_identity(h.disk).store_id for h in world.hosts.values()
        ]
        await world.stop_all()
        assert len({founded(host) for host in world.hosts.values()}) == 1

    play(scenario, size=size, expect=size)


def test_bootstrap_waits_for_all_nodes() -> None:
    async def scenario(named: Named) -> None:
        world = named.world
        named.known = False
        first = named.start(1, 2)
        await world.sleep(5)
        named.known = True
        await world.sleep(20)
        assert not any(task.done() for task in first.values())
        assert all(not read_identity(world.hosts[id].disk).promised for id in (1, 2))
        waits = [why for id, _, why in named.logged("waiting") if id == 1]
        assert waits == [
            "1 of 3 nodes are here (1); raft: Name or service not known",
            "2 of 3 nodes are here (1, 2)",
        ], "a line for each change, not for each try"
        await done(first | named.start(3))
        await world.elected()
        await world.stop_all()

    play(scenario)


def test_full_restart() -> None:
    """The name no longer resolves. Nodes that have founded a cluster do not need it."""

    async def scenario(named: Named) -> None:
        world = named.world
        await done(named.start(1, 2, 3))
        await (await world.elected()).running.propose("before")
        for host in world.hosts.values():
            host.lose_power()
        named.known = False
        await done(named.start(1, 2, 3))
        leader = await world.elected()
        await leader.running.propose("after")
        assert await values(leader) == ["before", "after"]
        await world.stop_all()

    play(scenario)


def test_fourth_node_waits_to_be_added() -> None:
    async def scenario(named: Named) -> None:
        world = named.world
        await done(named.start(1, 2, 3))
        leader = await world.elected()
        await done(named.start(4))
        assert world.hosts[4].running.status().why == "node 4 waits to be added to a cluster"
        await leader.running.members.add(4, world.addresses[4], timeout_s=30)
        await world.hosts[4].running.propose("through the new one")
        world.hosts[4].lose_power()
        await done(named.start(4))
        await world.until(lambda: world.hosts[4].is_member)
        await world.stop_all()

    play(scenario, size=4)


def test_wiped_node_is_refused_until_readded() -> None:
    async def scenario(named: Named) -> None:
        world = named.world
        await done(named.start(1, 2, 3))
        await world.elected()
        lost = world.hosts[2]
        lost.lose_power()
        lost.wipe()
        with pytest.raises(
            ConfigurationError,
            match="to had another data directory: restore that, or remove the member and add it again",
        ):
            await done(named.start(2))
        leader = await world.elected_among(1, 3)
        await leader.running.propose("without it")
        await leader.running.members.remove(2, timeout_s=30)
        await done(named.start(2))
        await leader.running.members.add(2, world.addresses[2], timeout_s=30)
        await world.until(lambda: lost.is_member)
        assert await values(lost) == ["without it"]
        await world.stop_all()

    play(scenario)


async def refusals(named: Named, tasks: dict[int, asyncio.Task[Any]]) -> dict[int, str]:
    """Return the errors of the nodes that refuse to start. The others wait, and no node makes a promise."""
    world = named.world
    await world.sleep(60)
    assert not any(read_identity(world.hosts[id].disk).promised for id in tasks)
    assert not named.logged("promised", "agreed", "started")
    errors = {id: task.exception() for id, task in tasks.items() if task.done()}
    assert all(isinstance(error, ConfigurationError) for error in errors.values())
    for task in tasks.values():
        task.cancel()
    return {id: str(error) for id, error in errors.items()}


def test_extra_nodes_prevent_bootstrap() -> None:
    async def scenario(named: Named) -> None:
        found = await refusals(named, named.start(1, 2, 3, 4))
        assert found
        (why,) = set(found.values())
        assert why == (
            "found nodes 1, 2, 3, 4, but the new cluster starts with 3: start only these, and the others when the cluster runs"
        )

    play(scenario, size=4)


def test_size_mismatch_prevents_bootstrap() -> None:
    async def scenario(named: Named) -> None:
        other = named.world.hosts[3]
        assert other.discovery is not None
        other.discovery = replace(other.discovery, expect=2)
        found = await refusals(named, named.start(1, 2, 3))
        assert any("expects 2 nodes, this one 3: give all the same number" in why for why in found.values())

    play(scenario)


def test_duplicate_id_prevents_bootstrap() -> None:
    async def scenario(named: Named) -> None:
        world = named.world
        twin = Node(
            1,
            replace(world.hosts[3].discovery or pytest.fail("none"), address=world.addresses[3]),
            entry_type=str,
            settings=world.settings,
            ports=lambda: world.hosts[3]._ports(Gate()),
        )
        named.listed.append(world.addresses[3])
        found = await refusals(named, named.start(1, 2) | {3: world.loop.create_task(twin.start())})
        assert any("has the id 1 too, and another data directory" in why for why in found.values())

    play(scenario)


def test_stop_during_discovery() -> None:
    async def scenario(named: Named) -> None:
        world = named.world
        tasks = named.start(1)
        await world.sleep(3)
        node = world.hosts[1]._node
        assert node is not None
        await node.stop()
        with pytest.raises(NodeStopped):
            await tasks[1]
        await done(named.start(1, 2, 3))
        await world.elected()
        await world.stop_all()

    play(scenario)


@pytest.mark.parametrize("seed", range(40))
def test_one_cluster_under_faults(seed: int) -> None:
    """Nodes crash, lose power and lose links at any moment, but keep their disks. In the end there is one cluster."""

    async def scenario(named: Named) -> None:
        world, rng = named.world, named.world.fork()
        tasks = named.start(1, 2, 3)
        for _ in range(1 + int(rng.random() * 8)):
            await world.sleep(rng.random() * 0.6)
            host = world.hosts[1 + int(rng.random() * 3)]
            match int(rng.random() * 4):
                case 0:
                    host.kill()
                case 1:
                    host.lose_power()
                case 2:
                    host.lose_power_after(int(rng.random() * 6))
                case _:
                    world.isolate(host.id)
            await world.sleep(rng.random() * 0.6)
            world.heal()
            for id, host in world.hosts.items():
                if host.gate.crashed:
                    tasks |= named.start(id)
            await world.sleep(0.001)
        for id, host in world.hosts.items():
            host.cancel_power_loss()
            if host.gate.crashed:
                tasks |= named.start(id)
        await asyncio.wait(tasks.values())
        leader = await world.elected()
        await leader.running.propose("x")
        assert all(host.is_member for host in world.hosts.values())
        assert len({read_identity(host.disk).nodes for host in world.hosts.values()}) == 1
        await world.stop_all()

    play(scenario, seed)


@pytest.mark.parametrize("seed", marked(range(40), release_from=15))
def test_disk_loss_creates_no_second_cluster(seed: int) -> None:
    """Some runs end without a cluster and report the reason. None ends with two."""

    async def scenario(named: Named) -> None:
        world, rng = named.world, named.world.fork()
        tasks = named.start(1, 2, 3)
        lists: set[object] = set()
        for _ in range(8):
            await world.sleep(rng.random() * 0.3)
            host = world.hosts[1 + int(rng.random() * 3)]
            if host.gate.crashed or rng.random() < 0.3:
                await world.sleep(rng.random())
                continue
            host.lose_power_after(int(rng.random() * 6))
            await world.sleep(rng.random() * 0.5)
            for id, host in world.hosts.items():
                if host.gate.crashed:
                    if rng.random() < 0.5:
                        host.wipe()
                    tasks |= named.start(id)
            await world.sleep(0.3)
            begun = {nodes for h in world.hosts.values() if (nodes := _begun(h))}
            assert len(begun) <= 1, "two lists are begun by directories that exist at the same time"
            lists |= begun
        for host in world.hosts.values():
            host.cancel_power_loss()
        await world.sleep(20)
        leaders = {host.id for host in world.hosts.values() if host.role == "leader"}
        assert len(leaders) <= 1
        for task in tasks.values():
            if task.done() and not task.cancelled() and (error := task.exception()) is not None:
                assert isinstance(error, ConfigurationError), error
            task.cancel()

    play(scenario, seed)


def _begun(host: Host) -> object:
    return read_identity(host.disk).nodes if "IDENTITY" in host.disk.names else ()
