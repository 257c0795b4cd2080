"""Tests of watching the log under all faults.

A watcher gets every entry once and in order, and the watch ends only when the log or node does.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any

import pytest

from tests.machinery import probe
from tests.machinery.marks import marked
from tests.machinery.simulated.clients import client_elsewhere
from tests.machinery.sizes import sized
from totora import Client, Compacted, Entry, Node, NodeId, NodeStopped, Settings
from totora.sim import Cluster, Pending
from totora.sim.workloads.key_value import Command, CompareAndSet, KeyValue, Put
from totora.sim.world import Host, World

SHORT_LOGS = Settings(segment_bytes=8 << 10, snapshot_bytes=8 << 10)


def play[R](scenario: Callable[[World], Awaitable[R]], **options: Any) -> R:
    return World(1, **options).run(scenario)


def follower(world: World) -> Host:
    return next(host for host in world.hosts.values() if host.role == "follower")


def serving(client: Client[str]) -> NodeId:
    """Return the node to which the client is connected."""
    end = client._find_backend()._connection.end
    assert end is not None
    assert end.welcome is not None
    return end.welcome.node_id


async def keep(watching: AsyncIterator[Entry[str]], seen: list[Entry[str]]) -> None:
    """Append each received entry to `seen`."""
    async for entry in watching:
        seen += [entry]


async def follow(api: Node[Any] | Client[Any], seen: list[Entry[str]]) -> None:
    """Watch from the first entry, or continue after the last received one."""
    await keep(api.watch(seen[-1].index + 1 if seen else 1), seen)


def leads_beside(world: World, lonely: NodeId) -> Host | None:
    return next((h for h in world.hosts.values() if h.id != lonely and h.role == "leader"), None)


def more_than(count: int, seen: list[Entry[str]]) -> bool:
    return len(seen) > count


# -- under all faults ------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", marked(range(3), slow_from=1, release_from=2))
def test_watch_yields_each_entry_once_in_order(seed: int) -> None:
    """Each node has a watcher that continues after a crash.

    A client has one that runs without a restart. Leaders change all the time.
    """
    seen: dict[NodeId, list[Entry[str]]] = {id: [] for id in (1, 2, 3)}
    watching: dict[NodeId, Pending[None]] = {}
    at_client: list[Entry[str]] = []
    proposed = 0

    with Cluster(3, seed=seed) as cluster:

        def work() -> None:
            nonlocal proposed
            for id in sorted(cluster.running):
                if id not in watching or watching[id].done:
                    watching[id] = cluster.spawn(partial(follow, seen=seen[id]), at=id)
            for _ in range(3):
                proposed += 1
                cluster.propose(f"entry {proposed}", within=1)

        cluster.start().leader()
        client = client_elsewhere(cluster.world)
        loop = cluster.world.loop

        async def at_a_client() -> None:
            async with client:
                await follow(client, at_client)

        task = loop.create_task(at_a_client())
        faults = cluster.chaos(sized(small=30, large=60), work=work)
        cluster.propose("the last one")
        work()
        cluster.advance(10)
        log = cluster.log(cluster.leader())
        assert len(log) > 30, faults
        assert at_client == log
        assert not task.done()
        for id in (1, 2, 3):
            assert seen[id] == log
        task.cancel()
        cluster.advance(1)


def test_client_fails_over_from_isolated_node() -> None:
    """The node is disconnected from the other nodes but not from the client. It would never send another entry."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected()
        async with client_elsewhere(world) as client:
            seen: list[Entry[str]] = []
            watching = world.task(follow(client, seen))
            await follower(world).running.propose("before")
            await world.until(lambda: len(seen) == 1)
            for _ in range(3):
                lonely = serving(client)
                world.isolate(lonely)
                leader = await world.until(partial(leads_beside, world, lonely))
                count = len(seen)
                await leader.running.propose("it does not hear of this")
                await world.until(partial(more_than, count, seen), within_s=3)
                assert serving(client) != lonely
                world.heal()
                await world.elected()
            watching.cancel()
        await world.stop_all()

    play(scenario)


@pytest.mark.slow
def test_watch_resumes_after_partition() -> None:
    """The watch has no timeout. It ends when the node stops."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected()
        host = follower(world)
        seen: list[Entry[str]] = []
        watching = world.loop.create_task(follow(host.running, seen))
        await host.running.propose("before")
        await world.until(lambda: len(seen) == 1)
        world.isolate(host.id)
        leader = world.leader()
        assert leader is not None
        await leader.running.propose("meanwhile")
        await world.sleep(600)
        assert [entry.value for entry in seen] == ["before"]
        world.heal()
        await world.until(lambda: [entry.value for entry in seen] == ["before", "meanwhile"])
        await world.stop_all()
        with pytest.raises(NodeStopped):
            await watching

    play(scenario)


@pytest.mark.slow
def test_watch_defaults_to_new_entries() -> None:
    """The start is linearizable: entries that were acknowledged before are not returned, even if this node does
    not know them yet.
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected()
        host = follower(world)
        world.isolate(host.id)
        leader = world.leader()
        assert leader is not None
        await leader.running.propose("before")
        first = asyncio.ensure_future(anext(host.running.watch()))
        await world.sleep(20)
        assert not first.done()
        world.heal()
        await world.elected()
        await world.sleep(1)
        after = await host.running.propose("after")
        assert await first == after
        await world.stop_all()

    play(scenario)


@pytest.mark.slow
def test_watch_includes_commands() -> None:
    """This includes refused commands, because they are in the log too."""
    commands = [Put("pear", "1"), CompareAndSet("pear", "2", "3"), Put("plum", "4")]

    async def first_three(node: Node[Any]) -> list[Any]:
        watching = node.watch()
        return [(await anext(watching)).value for _ in commands]

    with Cluster(3, machine=KeyValue, entry_type=Command) as cluster:
        leader = cluster.start().leader()
        watching = cluster.spawn(first_three, at=leader % 3 + 1)
        cluster.advance(1)
        for command in commands:
            cluster.apply(command)
        assert watching.result() == commands


# -- compaction ------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("at_client", [False, True], ids=["at a node", "at a client"])
def test_slow_watcher_gets_first_retained_index(at_client: bool) -> None:
    """The watcher first gets the entries that were already read. Then it can continue from the first entry that is kept."""

    async def scenario(world: World) -> None:
        await world.start_all()
        node = (await world.elected()).running
        async with client_elsewhere(world, node.status().id) as client:
            api: Node[str] | Client[str] = client if at_client else node
            written = [await node.propose(f"{number} {'x' * 500}") for number in range(3)]
            watching = api.watch(1)
            seen = [await anext(watching)]
            written += [await node.propose(f"{number} {'x' * 500}") for number in range(3, 100)]
            await world.sleep(1)
            with pytest.raises(Compacted) as raised:
                await keep(watching, seen)
            assert seen == written[: len(seen)]
            assert len(seen) < 50
            first_index = node.status().first_index
            assert raised.value.first_index == first_index > seen[-1].index + 1
            with pytest.raises(Compacted):
                await anext(watching)
            rest = api.watch(first_index)
            expected = [entry for entry in written if entry.index >= first_index]
            assert [await anext(rest) for _ in expected] == expected
        await world.stop_all()

    play(scenario, settings=SHORT_LOGS)


@pytest.mark.slow
def test_installed_snapshot_ends_lagging_watch() -> None:
    """The node was stopped for so long that the next entries are compacted everywhere.

    The watch raises an error and does not skip entries.
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        host = follower(world)
        seen: list[Entry[str]] = []
        watching = world.loop.create_task(follow(host.running, seen))
        await leader.running.propose("before")
        await world.until(lambda: len(seen) == 1)
        world.isolate(host.id)
        for number in range(100):
            await leader.running.propose(f"{number} {'x' * 50_000}")
        await world.sleep(20)  # until the links to the node are closed and their messages are lost
        world.heal()
        with pytest.raises(Compacted) as raised:
            await watching
        assert raised.value.first_index > seen[-1].index + 1
        await world.stop_all()

    play(scenario, settings=SHORT_LOGS)


# -- cleanup and cost ------------------------------------------------------------------------------


def waiting_at(host: Host) -> int:
    return len(probe.watchers(host.running).waiting)


def test_abandoned_watch_is_cleaned_up() -> None:
    """The node releases the resources immediately.

    A client does so too, and its node releases them after the timeout of the request.
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        host = await world.elected()
        async with client_elsewhere(world, host.id) as client:
            waiting = client._find_backend()._requests.polls.watchers.waiting
            steps = [
                asyncio.ensure_future(anext(api.watch())) for api in (host.running, client) for _ in range(5)
            ]
            await world.until(lambda: waiting_at(host) == 6 and len(waiting) == 5)
            for step in steps:
                step.cancel()
            await asyncio.wait(steps)
            assert (waiting_at(host), len(waiting)) == (1, 0)
            await world.sleep(2)
            assert waiting_at(host) == 0
            assert not client._find_backend()._requests.are_outstanding
        await world.stop_all()

    play(scenario)


@pytest.mark.slow
def test_step_that_is_cancelled_loses_nothing() -> None:
    """The cancellation may come from a timeout."""

    async def scenario(world: World) -> None:
        await world.start_all()
        host = await world.elected()
        async with client_elsewhere(world) as client:
            for api in (host.running, client):
                watching = api.watch((await host.running.read_index()) + 1)
                for number in range(20):
                    with pytest.raises(TimeoutError):
                        async with asyncio.timeout(number / 100):
                            await anext(watching)
                    assert await host.running.propose(f"{number}") == await anext(watching)
        await world.stop_all()

    play(scenario)


async def first_watched(api, position):
    return [await anext(api.watch(position))]


async def all_entries(api, position):
    return [entry async for entry in api.entries(position)]


READS = {
    "watch": first_watched,
    "entries": all_entries,
    "index_range": lambda api, position: api.index_range(position),
}


@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize("at_client", [False, True])
def test_position_beyond_the_log_is_refused(at_client: bool, read: str) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        node = (await world.elected()).running
        await world.sleep(1)
        last = await node.propose("last")
        async with client_elsewhere(world) as client:
            api = client if at_client else node
            for ahead in 2, 10:
                with pytest.raises(Compacted, match="another history") as raised:
                    await READS[read](api, last.index + ahead)
                assert raised.value.first_index == 1
            assert await READS[read](api, last.index) == [last]
            at_end = asyncio.ensure_future(READS[read](api, last.index + 1))
            await world.sleep(1)
            added = await node.propose("next")
            assert await at_end == ([added] if read == "watch" else [])

    play(scenario)


@pytest.mark.parametrize("read", READS)
def test_lagging_node_accepts_a_valid_position(read: str) -> None:
    with Cluster(3, entry_type=str) as cluster:
        lagging = min(cluster.others(cluster.start().leader()))
        cluster.partition({lagging})
        entry = [cluster.propose(value, at=cluster.leader()) for value in "abc"][-1]
        step = cluster.spawn(lambda node: READS[read](node, entry.index), at=lagging)
        cluster.advance(12 if read == "watch" else 1).heal()
        assert step.result() == [entry]


def test_node_begins_a_watch_without_a_leader() -> None:
    with Cluster(3, entry_type=str) as cluster:
        entry = cluster.start().propose("a")
        cluster.settle().kill(2, 3).advance(5)
        assert cluster.spawn(lambda node: anext(node.watch(entry.index)), at=1).result(within=0.1) == entry
