"""A node with an empty directory joins under the ID of an earlier member, whose history it replays."""

import pytest

from tests.machinery import probe
from totora import Settings
from totora.offline.rescue import rescue
from totora.raft.core import replication
from totora.sim.world import World


async def write(host):
    for _ in range(4):
        await host.running.propose("x" * 500, timeout_s=30)


async def lose_node_3(world, how):
    first = world.hosts[1]
    await write(first)
    if how == "remove":
        await world.hosts[3].stop()
        await first.running.members.remove(3, timeout_s=30)
    for _ in range(how.count("recover")):
        await world.stop_all()
        rescue(first.disk, world.fork(), 4_096, 0)
        await first.start()
        await write(first)
    await write(first)


async def restart_while_joining(world, host):
    """Restart after each message with entries. None of them may give the node a wrong idea of itself."""
    while (status := host.running.status()).cluster_id is None:
        assert "was removed" not in str(status), "no false removal"
        await world.until(lambda: host.running.status().commit_index > status.commit_index, step_s=0.0005)
        await host.stop()
        await host.start()


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("snapshot_bytes", [None, 1_500])
@pytest.mark.parametrize("was_recorded", [False, True])
@pytest.mark.parametrize("how", ["recover", "recover, recover", "remove"])
@pytest.mark.usefixtures("founded_by_a_majority")
def test_lost_node_rejoins(how, was_recorded, snapshot_bytes, restarts, monkeypatch):
    monkeypatch.setattr(replication, "APPEND_BYTES_MAX", 1)
    monkeypatch.setattr(Settings, "in_flight_limit_bytes", 1)

    async def scenario(world):
        first, lost = world.hosts[1], world.hosts[3]
        for id in (1, 2, 3) if was_recorded else (1, 2):
            await world.hosts[id].start()
        await lose_node_3(world, how)
        lost.wipe()
        lost.joins = True
        await lost.start()
        added = world.task(first.running.members.add(3, world.addresses[3], timeout_s=120))
        if restarts:
            await restart_while_joining(world, lost)
        await world.until(lambda: lost.running.status().cluster_id)
        cluster_id = first.running.status().cluster_id
        assert lost.running.status().cluster_id == cluster_id, "the ID of the present cluster"
        await added
        assert "removed" not in [event for _, _, event, _ in world.log], "no false removal"

        await first.running.members.remove(3)
        await world.until(lambda: "removed" in [event for _, _, event, _ in world.log])
        await lost.stop()
        status = (await lost.start()).status()
        assert "was removed" in str(status)
        assert status.cluster_id == cluster_id

    World(1, settings=Settings(segment_bytes=4_096, snapshot_bytes=snapshot_bytes)).run(scenario)


@pytest.mark.parametrize("id", [1, 2])
def test_forgotten_peer_connects_again(id):
    """A configuration without a peer is followed by one with it. The peer must notice that it needs new connections."""

    async def scenario(world):
        await world.start_all()
        await world.elected()
        await world.sleep(1)
        node = world.hosts[id].running
        accepted = list(probe.links(node)._accepted)
        probe.links(node).set_peers({})
        assert all(end.closed for end in accepted)
        probe.peers(node).link()
        await write(world.hosts[id])

    World(1, size=2).run(scenario)
