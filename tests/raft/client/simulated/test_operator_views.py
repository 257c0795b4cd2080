"""What an operator's commands conclude if a voter is frozen, or their list lacks the leader."""

import pytest

from totora import ConfigurationError, Settings, Unavailable
from totora.raft.client import leader_requests
from totora.raft.client.client_stream import status_of
from totora.raft.client.diagnosis import spare_voters
from totora.sim import World
from totora.types import format_address

LONG_HEARTBEATS = Settings(heartbeat_s=8, election_min_s=40, election_max_s=80)


@pytest.mark.slow
@pytest.mark.parametrize("settings", [Settings(), LONG_HEARTBEATS], ids=["default", "long heartbeats"])
def test_margin_counts_a_voter_only_while_it_answers_heartbeats(settings):
    async def scenario(world):
        await world.start_all()
        await world.sleep(settings.election_max_s)
        leader, ports = await world.elected(), world.client_ports(world.fork())

        async def margin():
            return spare_voters({leader.id: await status_of(ports, world.addresses[leader.id], 1)})

        for _ in range(20):
            assert await margin() == 1
            await world.sleep(settings.heartbeat_s / 9)
        follower = world.hosts[leader.id % 3 + 1]
        follower.pause()
        await world.sleep(settings.heartbeat_s + 1.1)
        assert await margin() == 0
        follower.resume()
        await world.sleep(settings.heartbeat_s + 0.1)
        assert await margin() == 1

    World(1, settings=settings).run(scenario)


async def without_the_leader(world):
    """Start a cluster, and return its leader, the ports of a client, and the addresses of the followers."""
    await world.start_all()
    leader = await world.elected()
    await world.sleep(1)
    followers = {id: address for id, address in world.addresses.items() if id != leader.id}
    return leader, world.client_ports(world.fork()), followers


def finalize(ports, nodes, deadline_ns):
    return leader_requests.finalize(ports, nodes, deadline_ns, force=False)


@pytest.mark.parametrize("ask", [leader_requests.compare, finalize])
def test_list_without_the_leader_is_refused_at_once(ask):
    async def scenario(world):
        leader, ports, followers = await without_the_leader(world)
        missing = f"add {leader.id}={format_address(world.addresses[leader.id])}$"
        with pytest.raises(ConfigurationError, match=missing):
            await ask(ports, followers, world.loop.now_ns + 10**9)

    World(1).run(scenario)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_request_waits_for_the_successor_of_an_unlisted_leader(fault, seed):
    async def scenario(world):
        leader, ports, followers = await without_the_leader(world)
        getattr(leader, fault)()
        # Only a leader gives this answer.
        with pytest.raises(ConfigurationError, match="state machine"):
            await leader_requests.compare(ports, followers, world.loop.now_ns + 30 * 10**9)

    World(seed).run(scenario)


def test_follower_that_is_cut_off_does_not_blame_the_list():
    async def scenario(world):
        leader, ports, followers = await without_the_leader(world)
        id, other = followers
        leader.pause()
        world.hosts[other].pause()
        with pytest.raises(Unavailable):
            await leader_requests.compare(ports, {id: followers[id]}, world.loop.now_ns + 10 * 10**9)

    World(1).run(scenario)
