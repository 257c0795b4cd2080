"""A client moves to the leader when that is possible, and loses nothing when it is not."""

import asyncio
from contextlib import suppress

import pytest

from tests.machinery.clients import link
from totora import Client, Replicated, Stale, query
from totora.classes.objects import Objects
from totora.errors import RaftError
from totora.objects import Counter
from totora.raft.client.leader_checks import CHECK_NS
from totora.raft.links import tcp
from totora.raft.node.requests.requests import Requests
from totora.raft.wire.client import MachineAnswered
from totora.sim.world import World

pytestmark = pytest.mark.slow


def run(scenario, seed=1, *, begins_at_leader=False):

    async def main(world):
        await world.start_all()
        leader = await world.elected()
        counter, ports = Counter(), world.client_ports(world.fork())
        async with Client(world.nodes, objects=[counter], ports=lambda: ports) as client:
            link(client)._connection._address_index = (leader.id - begins_at_leader) % 3
            await scenario(world, client, counter)

    World(seed, size=3, machine=lambda: Objects([Counter()])).run(main)


def node_of(client):
    return link(client)._connection.end.welcome.node_id


async def repeat(call, count=20):
    for _ in range(count):
        await call()


@pytest.mark.parametrize("method", ["add", "get"])
def test_client_follows_the_leader(method):
    async def scenario(world, client, counter):
        for _ in range(3):
            await repeat(getattr(counter, method))
            assert node_of(client) == world.leader().id
            await world.leader().running.transfer()
            if method == "get":  # Its answers have no term.
                await world.sleep(2 * CHECK_NS / 1e9)

    run(scenario)


def test_stale_reads_stay_at_their_node():
    async def scenario(world, client, counter):
        await repeat(counter.get.using(read=Stale(60)))
        assert node_of(client) != world.leader().id

    run(scenario)


@pytest.mark.parametrize("seed", range(3))
def test_move_under_load_keeps_order_and_results(seed):
    async def scenario(world, client, counter):
        calls = []
        for _ in range(200):
            calls.append(counter.add())
            await world.sleep(0.0003)
        assert node_of(client) == world.leader().id
        assert await asyncio.gather(*calls) == list(range(1, 201))

    run(scenario, seed)


def test_unreachable_leader_delays_no_call_and_is_seldom_dialled(monkeypatch):
    async def scenario(world, client, counter):
        leader, network, dialled = world.leader(), client._open_ports.network, []
        world.network.partition(["client"], [leader.name])
        connect = network.connect
        monkeypatch.setattr(network, "connect", lambda to, end: (dialled.append(to), connect(to, end)))
        for _ in range(100):
            await counter.add.using(timeout_s=0.2)()
            await world.sleep(0.5)
        assert dialled.count(leader.address) == 3, "at once, after 10 s, and 20 s later"
        world.heal()
        await world.sleep(30)
        await repeat(counter.add)
        assert node_of(client) == leader.id

    run(scenario)


def test_crowded_leader_keeps_room_for_clients_without_another_node(monkeypatch):
    monkeypatch.setattr(tcp, "INVITED_MAX", 1)
    monkeypatch.setattr(tcp, "CLIENTS_MAX", 2)

    async def scenario(world, client, counter):
        leader, first, second = world.leader(), Counter(), Counter()

        def at_leader(own):
            ports = world.client_ports(world.fork())
            return Client({leader.id: leader.address}, objects=[own], ports=lambda: ports)

        async with at_leader(first), at_leader(second):
            await first.add()
            await repeat(counter.add)
            assert node_of(client) != leader.id
            assert await second.add() == 22

    run(scenario)


@pytest.mark.parametrize("method", ["add", "get"])
@pytest.mark.parametrize("fault", ["pause", "cut"])
@pytest.mark.parametrize(("seed", "begins_at_leader"), [(0, True), (1, False), (2, False)])
def test_client_at_a_lost_leader_continues_right_after_the_election(seed, begins_at_leader, fault, method):
    """At a follower it would, so the move must not make a failover slower. The time is simulated."""

    async def scenario(world, client, counter):
        await repeat(counter.add)
        lost = world.leader()
        others = [host for host in world.hosts.values() if host is not lost]
        if fault == "pause":
            lost.pause()
        else:
            world.network.partition([lost.name], [host.name for host in others])
        call = getattr(counter, method)()
        while not any(host.role == "leader" for host in others):
            await world.sleep(0.01)
        await world.sleep(0.15)
        assert call.done()
        assert call.result() == 20 + (method == "add")
        lost.resume()
        world.heal()

    run(scenario, seed, begins_at_leader=begins_at_leader)


def test_change_of_the_members_during_a_move_delays_no_command():
    async def scenario(world, client, counter):
        await counter.add()
        absent = world.leader().address[0], 1
        change = world.task(outcome_of(client.members.add(4, absent, timeout_s=5)))
        await world.sleep(0.1)
        await repeat(counter.add.using(timeout_s=1))
        assert not change.done()
        await change

    async def outcome_of(call):
        with suppress(RaftError):
            await call

    run(scenario)


class Reports(Replicated):
    @query
    def total(self) -> int:
        return sum(number for number in range(3))


def test_running_query_delays_the_move_only_until_its_answer(monkeypatch):
    async def scenario(world):
        def reply_late(node, client, message, reply=Requests.reply):
            is_answer = isinstance(message, MachineAnswered)
            # The client learns who leads while its next query is running.
            world.loop.call_later_ns(
                100_000_000 if is_answer else 50_000_000, lambda: reply(node, client, message)
            )
            answers.append(is_answer)

        await world.start_all()
        leader, reports, ports, answers = (
            await world.elected(),
            Reports(),
            world.client_ports(world.fork()),
            [],
        )
        monkeypatch.setattr(Requests, "reply", reply_late)
        async with Client(world.nodes, objects=[reports, Counter()], ports=lambda: ports) as client:
            link(client)._connection._address_index = leader.id % 3
            await repeat(reports.total, 10)
            assert (node_of(client), sum(answers)) == (leader.id, 10)

    World(1, size=3, machine=lambda: Objects([Reports(), Counter()])).run(scenario)
