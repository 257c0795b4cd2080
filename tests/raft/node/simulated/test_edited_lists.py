"""An edited list of nodes starts no second cluster, and a new cluster still starts without a minority."""

import pytest

from totora import Settings, Unavailable
from totora.raft.links import tcp, udp
from totora.raft.wire.handshake import Refusal, check_hello
from totora.sim.checks.edited_list import EditedList
from totora.sim.world import SEGMENT_BYTES, World


@pytest.fixture(params=["tcp", "udp"])
def settings(request):
    return Settings(transport=request.param, segment_bytes=SEGMENT_BYTES)


def logged(world, name):
    return [fields for _, level, event, fields in world.log if (level, event) == ("warning", name)]


async def start(world, id, listed):
    world.nodes = {each: world.addresses[each] for each in listed}
    return await world.hosts[id].start()


async def extend_list(world):
    await (await start(world, 1, [1])).propose("hello")
    await world.hosts[1].stop()
    for id in 1, 2, 3:
        await start(world, id, [1, 2, 3])
    with pytest.raises(Unavailable, match=r"node 1 has a cluster .* join=True"):
        await world.hosts[2].running.propose("lost")


@pytest.mark.parametrize("seed", range(3))
def test_edited_list_starts_no_second_cluster(settings, seed):
    EditedList(seed, settings).run()


def test_nodes_of_a_longer_list_say_how_to_join(settings):
    async def scenario(world):
        await extend_list(world)
        assert logged(world, "listed_not_members") == [{"node": 1, "nodes": [2, 3]}]
        assert sorted(fields["node"] for fields in logged(world, "not_founding")) == [2, 3]
        assert "totora members add 3" in world.hosts[3].running.status().why

    World(1, settings=settings).run(scenario)


def test_refusal_of_an_earlier_release_prevents_a_second_cluster(settings, monkeypatch):
    def earlier(*arguments):
        answer = check_hello(*arguments)
        return Refusal(answer.code, answer.text) if isinstance(answer, Refusal) else answer

    monkeypatch.setattr(tcp, "check_hello", earlier)
    monkeypatch.setattr(udp, "check_hello", earlier)
    World(1, settings=settings).run(extend_list)


def test_cluster_begins_when_the_other_one_is_deleted(settings):
    async def scenario(world):
        await extend_list(world)
        await world.hosts[1].stop()
        world.hosts[1].wipe()
        await (await world.hosts[1].start()).propose("new")

    World(1, settings=settings).run(scenario)


@pytest.mark.parametrize("minority", ["down", "silent", "empty with another list"])
def test_cluster_begins_without_a_minority(settings, minority):
    async def scenario(world):
        if minority == "silent":
            world.isolate(1)
        elif minority != "down":
            await start(world, 1, [1, 2])
        await start(world, 2, [1, 2, 3])
        entry = await (await start(world, 3, [1, 2, 3])).propose("hello")
        world.heal()
        await world.hosts[1].stop()
        world.hosts[1].wipe()
        late = await world.hosts[1].start()
        assert await late.read_index(timeout_s=30) >= entry.index
        assert logged(world, "not_founding") == logged(world, "listed_not_members") == []

    World(1, settings=settings).run(scenario)
