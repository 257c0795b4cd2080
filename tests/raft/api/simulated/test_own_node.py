"""A request that depends on the node has the same outcome as for a client that cannot move to the leader."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from tests.machinery.clients import link
from totora import Client, Settings, Stale
from totora.classes.objects import Objects
from totora.cli.classes.records.cluster import Cluster
from totora.errors import RaftError, Unavailable
from totora.objects import Counter
from totora.raft.client.leader_checks import REQUESTS_MIN
from totora.sim.world import Host, World

pytestmark = pytest.mark.slow

FAR_NS = 40_000_000


@dataclass
class Site:
    """A client that has begun at a follower, its own node."""

    world: World
    client: Client
    objects: Objects
    counter: Counter
    own: Host
    leader: Host

    @property
    def node(self):
        end = link(self.client)._connection.end
        return end and end.welcome.node_id

    async def add(self, count):
        for _ in range(count):
            await self.counter.add()

    async def write_elsewhere(self, *, compacts):
        """Another client fills some segments of the log. compacts: the leader removes them, and the own node does not."""
        counter, ports = Counter(), self.world.client_ports(self.world.fork())
        async with Client(self.world.nodes, objects=[counter], ports=lambda: ports):
            for _ in range(2):
                for _ in range(2):
                    await asyncio.gather(*(counter.add() for _ in range(300 if compacts else 1)))
                if compacts:
                    await self.leader.running.snapshot()
                    await self.world.sleep(0.5)
        assert (self.leader.running.status().first_index > 2) == compacts
        assert self.own.running.status().first_index == 1

    def set_far(self):
        for other in self.world.hosts.values():
            for near in () if other is self.own else ("client", self.own.name):
                self.world.network.set_distance(near, other.name, FAR_NS)
                self.world.network.set_distance(other.name, near, FAR_NS)

    def cut_off(self):
        others = [host.name for host in self.world.hosts.values() if host is not self.own]
        self.world.network.partition(["client", self.own.name], others)


def run(scenario, *, can_move=True, seed=1, **settings):
    @asynccontextmanager
    async def site_of(world):
        await world.start_all()
        leader, counter, ports = await world.elected(), Counter(), world.client_ports(world.fork())
        objects = Objects([counter])
        async with Client(world.nodes, objects=objects, ports=lambda: ports) as client:
            link(client)._connection._address_index = leader.id % 3
            if not can_move:
                link(client)._connection._nodes = {}
            yield Site(world, client, objects, counter, world.hosts[leader.id % 3 + 1], leader)
            world.heal()

    async def main(world):
        async with site_of(world) as site:
            return await scenario(site)

    return World(seed, size=3, machine=lambda: Objects([Counter()]), settings=Settings(**settings)).run(main)


async def first_indexes(entries):
    return [(await anext(entries)).index for _ in range(3)]


async def indexes(read):
    return [entry.index for entry in await read]


REQUESTS = {
    "stale query": lambda site: site.counter.get.using(read=Stale(60))(),
    "stale range": lambda site: indexes(site.client.index_range(1, 2, read=Stale(60))),
    "range": lambda site: indexes(site.client.index_range(1, 2)),
    "entries": lambda site: first_indexes(site.client.entries(1)),
    "first entries": lambda site: first_indexes(site.client.entries()),
    "watch": lambda site: first_indexes(site.client.watch(1)),
}


async def outcome_of(request, site):
    try:
        async with asyncio.timeout(4):
            return await REQUESTS[request](site)
    except (RaftError, TimeoutError) as error:
        return type(error)


def observed(request, moment, leader_is, can_move):
    """The outcomes of a request and of its repetition, and whether that took a round trip to the leader."""

    async def scenario(site):
        await site.add(1)
        await site.write_elsewhere(compacts=leader_is == "compacted")
        await site.own.running.read_index()  # From now on, that node can answer stale reads alone.
        if leader_is == "distant":
            site.set_far()
        if moment == "before":
            await outcome_of(request, site)
        await site.add(REQUESTS_MIN - 1 if moment == "during" else 10)
        if can_move and moment == "during":
            await site.world.until(lambda: link(site.client)._connection._to_leader, step_s=0.0001)
        if can_move and moment == "after":
            assert site.node == site.leader.id
        if leader_is == "cut off":
            await site.world.sleep(0.2 if moment != "during" else 0)
            site.cut_off()
        first = await outcome_of(request, site)
        start_ns = site.world.loop.now_ns
        second = await outcome_of(request, site)
        return first, second, site.world.loop.now_ns - start_ns >= 2 * FAR_NS

    return run(scenario, can_move=can_move, segment_bytes=4096)


@pytest.mark.parametrize("leader_is", ["compacted", "distant", "cut off"])
@pytest.mark.parametrize("moment", ["before", "during", "after"])
@pytest.mark.parametrize("kind", REQUESTS)
def test_request_is_not_affected_by_a_move(kind, moment, leader_is):
    assert observed(kind, moment, leader_is, True) == observed(kind, moment, leader_is, False)


@pytest.mark.parametrize("kind", REQUESTS)
def test_client_stays_at_its_own_node_afterwards(kind):
    async def scenario(site):
        await site.add(10)
        assert site.node == site.leader.id
        await outcome_of(kind, site)
        for _ in range(3):
            await site.add(10)
            assert site.node == site.own.id
            await site.leader.running.transfer(6 - site.own.id - site.world.leader().id)

    run(scenario)


@pytest.mark.parametrize("outage", ["partition", "loss of the majority"])
@pytest.mark.parametrize("own_node_restarts", [False, True])
def test_stale_read_is_a_fallback_for_reads_at_the_leader(outage, own_node_restarts):
    async def scenario(site):
        await site.add(10)
        if own_node_restarts:
            site.own.kill()
            await site.own.start()
        for _ in range(40):
            assert await site.counter.get() == 10
            await site.world.sleep(0.3)
        assert site.node == site.leader.id
        if outage == "partition":
            site.cut_off()
        else:
            for host in site.world.hosts.values():
                if host is not site.own:
                    host.kill()
        assert await site.counter.get.using(read=Stale(5))() == 10
        await site.world.sleep(5)
        with pytest.raises(Unavailable):
            await site.counter.get.using(read=Stale(5))()

    run(scenario)


@pytest.mark.parametrize("timeout_s", [0.05, 0.9])
@pytest.mark.parametrize("before", ["nothing", "command", "patient read"])
@pytest.mark.parametrize("kind", ["query", "range"])
def test_return_in_an_outage_leaves_time_for_a_stale_read(kind, before, timeout_s):
    async def scenario(site):
        def read(timeout_s):
            if kind == "query":
                return site.counter.get.using(read=Stale(60), timeout_s=timeout_s)()
            return site.client.index_range(1, 2, read=Stale(60), timeout_s=timeout_s)

        await site.add(10)
        await site.world.sleep(1.2)
        assert site.node == site.leader.id
        site.cut_off()
        earlier = [] if before == "nothing" else [site.counter.add() if before == "command" else read(10)]
        await site.world.sleep(0.01)
        assert await read(timeout_s)
        stream = link(site.client)._connection.end
        await site.world.sleep(1.2)
        assert before == "command" or link(site.client)._connection.end is stream
        site.world.heal()
        await asyncio.gather(*earlier)

    run(scenario)


def test_first_stale_read_sees_the_writes_at_the_leader():
    async def scenario(site):
        await site.own.running.read_index()
        await site.add(10)
        site.world.network.set_distance(site.leader.name, site.own.name, 200_000_000)
        await site.add(10)
        assert await site.counter.get.using(read=Stale(60))() == 20

    run(scenario)


@pytest.mark.parametrize("is_stalled", [False, True])
def test_commands_keep_order_and_results_during_the_return(is_stalled):
    async def scenario(site):
        await site.add(10)
        await site.own.running.read_index()
        if is_stalled:
            site.leader.pause()
        calls = []
        for number in range(40):
            calls.append(site.counter.add())
            if number == 20:
                read = site.counter.get.using(read=Stale(60))()
            await site.world.sleep(0.0003)
        assert await read >= 10
        assert await asyncio.gather(*calls) == list(range(11, 51))
        site.leader.resume()

    run(scenario)


@pytest.mark.parametrize("stalled", ["leader", "own node"])
def test_export_survives_a_stalled_node(stalled, monkeypatch):
    monkeypatch.setattr(
        "totora.cli.classes.records.cluster.token_bytes", bytes
    )  # The simulator allows no randomness.

    async def scenario(site):
        await site.add(10)
        description = await site.objects.program.records.describe()
        cluster = Cluster(None, site.client, site.objects, description, [site.own.running.status()])
        async with cluster.export(cluster.sources) as (total, pages):
            if stalled == "own node":
                await site.leader.running.transfer(site.own.id)
            host = site.world.leader()
            host.pause()
            site.world.loop.call_later(4, host.resume)
            assert len([record async for page in pages for record in page]) == total == 1
        await site.world.sleep(4)
        assert site.world.leader() is not host

    run(scenario)


@pytest.mark.parametrize(("heartbeat_s", "write_ns"), [(0.015, 1_000_000), (2, 1_700_000_000)])
def test_client_stays_at_a_healthy_leader_with_any_timing(heartbeat_s, write_ns):
    async def scenario(site):
        site.world.network.set_distance("client", site.leader.name, 3 * FAR_NS)
        await site.add(10)
        await site.world.sleep(1)
        await site.add(1)
        for host in site.world.hosts.values():
            host.writer.delay_ns = write_ns, write_ns + 1
        stream = link(site.client)._connection.end
        await site.add(6)
        assert link(site.client)._connection.end is stream
        assert site.node == site.leader.id

    run(scenario, heartbeat_s=heartbeat_s, election_min_s=5 * heartbeat_s, election_max_s=10 * heartbeat_s)
