"""A new cluster begins only when every listed node has said that it has none."""

import pytest
from msgspec.structs import replace

from totora import ConfigurationError, Settings, Unavailable
from totora.offline.rescue import rescue
from totora.raft.links import tcp, udp
from totora.raft.system.log_messages import message_of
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
    await start(world, 1, [1, 2, 3])
    await check_waiting(world)


async def check_waiting(world):
    for id in 2, 3:
        await start(world, id, [1, 2, 3])
    await world.sleep(3 * world.settings.election_max_s)
    with pytest.raises(Unavailable, match=r"node 1 has a cluster .* (join=True|add it again)"):
        await world.hosts[2].running.propose("lost")


@pytest.mark.parametrize("seed", range(3))
def test_edited_list_starts_no_second_cluster(settings, seed):
    EditedList(seed, settings).run()


@pytest.mark.slow
def test_nodes_of_a_longer_list_say_how_to_join(settings):
    async def scenario(world):
        await extend_list(world)
        assert [(each["node"], each["nodes"]) for each in logged(world, "listed_not_members")] == [
            (1, [2, 3])
        ]
        assert sorted(fields["node"] for fields in logged(world, "not_founding")) == [2, 3]
        assert "totora members add 3" in world.hosts[3].running.status().why

    World(1, settings=settings).run(scenario)


@pytest.mark.slow
def test_node_that_was_first_started_alone_says_how_to_join_the_others(settings):
    async def scenario(world):
        first, *_ = [await start(world, id, [1, 2, 3]) for id in (1, 2, 3)]
        await first.propose("real data", timeout_s=30)
        await world.hosts[3].stop()
        world.hosts[3].wipe()
        await (await start(world, 3, [3])).read_index(timeout_s=30)
        await world.hosts[3].stop()
        await start(world, 3, [1, 2, 3])
        (fields,) = logged(world, "listed_not_members")
        advice = message_of("listed_not_members", fields)
        assert "If they have your data, keep it: move this node's directory away" in advice
        assert "empty" not in advice
        await world.hosts[3].stop()
        world.hosts[3].wipe()
        world.hosts[3].joins = True
        third = await world.hosts[3].start()
        await first.members.remove(3, timeout_s=30)
        await first.members.add(3, world.addresses[3], timeout_s=30)
        assert [entry.value async for entry in third.entries()] == ["real data"]

    World(1, settings=settings).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("removed", [[3], [2, 3]])
def test_node_that_lists_former_members_gets_no_advice_to_give_up_its_data(removed, settings):
    async def scenario(world):
        first, *_ = [await start(world, id, [1, 2, 3]) for id in (1, 2, 3)]
        for id in removed:
            await first.members.remove(id, timeout_s=30)
        await world.hosts[1].stop()
        await start(world, 1, [1, 2, 3])
        (fields,) = logged(world, "listed_not_members")
        assert fields["advice"].startswith("Remove them from the list")

    World(1, settings=settings).run(scenario)


async def list_later_member(world):
    first = await start(world, 4, [4])
    world.hosts[1].joins = True
    await world.hosts[1].start()
    await first.members.add(1, world.addresses[1])
    await check_waiting(world)


async def remove_founders(world):
    first, *_ = [await start(world, id, [1, 2, 3]) for id in (1, 2, 3)]
    for id in 2, 3:
        await first.members.remove(id)
        await world.hosts[id].stop()
        world.hosts[id].wipe()
    await check_waiting(world)


async def wipe_minority(world):
    """Nodes 2 and 3 are a majority of the first list, but the grown cluster works without them."""
    first, *_ = [await start(world, id, [1, 2, 3]) for id in (1, 2, 3)]
    for id in 4, 5:
        world.hosts[id].joins = True
        await world.hosts[id].start()
        await first.members.add(id, world.addresses[id])
    await first.transfer(2)
    # Datagrams for the earlier directories then arrive before the first refusal.
    for id in 2, 3:
        world.network.set_distance(world.hosts[1].name, world.hosts[id].name, 3 * world.settings.heartbeat_ns)
    await world.sleep(1)
    for id in 2, 3:
        world.hosts[id].kill()
        world.hosts[id].wipe()
    await check_waiting(world)


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [remove_founders, wipe_minority])
def test_founders_start_no_second_cluster_after_a_change_of_members(settings, scenario):
    World(1, size=5, settings=settings).run(scenario)


@pytest.mark.slow
def test_lost_founders_start_no_second_cluster_after_a_recovery(settings):
    async def write(world):
        await world.start_all()
        await world.hosts[1].running.propose("hello")
        await world.stop_all()

    async def restart(world):
        await world.hosts[1].start()
        await check_waiting(world)

    original, recovered = World(1, settings=settings), World(2, settings=settings)
    original.run(write)
    disk = recovered.hosts[1].disk = original.hosts[1]._undamaged_copy()
    rescue(disk, recovered.fork(), SEGMENT_BYTES, 0)
    recovered.run(restart)


@pytest.mark.slow
@pytest.mark.parametrize("has_later_term", [False, True])
@pytest.mark.parametrize("listed", [[1], [1, 2, 3]])
def test_recovered_node_ignores_old_members_that_still_run(settings, listed, has_later_term):
    async def scenario(world):
        await world.start_all()
        await world.hosts[1].running.propose("before", timeout_s=30)
        await world.sleep(1)
        await world.stop_all()
        old, _ = [await start(world, id, [1, 2, 3]) for id in (2, 3)]
        await old.read_index(timeout_s=30)
        for id in (2, 3, 2) * has_later_term:
            await old.transfer(id, timeout_s=30)
        before = old.status()
        rescue(world.hosts[1].disk, world.fork(), SEGMENT_BYTES, 0)
        new = await start(world, 1, listed)
        assert new.status().cluster_id not in (None, before.cluster_id)
        await new.propose("new", timeout_s=30)
        await world.sleep(3 * settings.election_max_s)
        await old.propose("old", timeout_s=30)
        assert (old.status().term, old.status().cluster_id) == (before.term, before.cluster_id)
        assert [entry.value async for entry in old.entries()] == ["before", "old"]
        assert [entry.value async for entry in new.entries()] == ["before", "new"]

    World(1, settings=settings).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [extend_list, list_later_member])
def test_refusal_of_an_earlier_release_prevents_a_second_cluster(settings, scenario, monkeypatch):
    def earlier(*arguments):
        answer = check_hello(*arguments)
        return Refusal(answer.code, answer.text) if isinstance(answer, Refusal) else answer

    monkeypatch.setattr(tcp, "check_hello", earlier)
    monkeypatch.setattr(udp, "check_hello", earlier)
    World(1, size=4, settings=settings).run(scenario)


@pytest.mark.slow
def test_cluster_begins_when_the_other_one_is_deleted(settings):
    async def scenario(world):
        await extend_list(world)
        await world.hosts[1].stop()
        world.hosts[1].wipe()
        await (await world.hosts[1].start()).propose("new")

    World(1, settings=settings).run(scenario)


@pytest.mark.parametrize("absence", ["down", "silent"])
def test_cluster_begins_only_with_all_listed_nodes(settings, absence):
    async def scenario(world):
        if absence == "silent":
            world.isolate(1)
        second, third = [await start(world, id, [1, 2, 3]) for id in (2, 3)]
        with pytest.raises(Unavailable, match="needs all listed nodes: start node 1 at"):
            await third.propose("early", timeout_s=20)
        assert [each["why"] for each in logged(world, "not_founding")] == [second.status().why] * 2
        world.heal()
        await start(world, 1, [1, 2, 3])
        await third.propose("first", timeout_s=30)
        await world.stop_all()
        second, third = [await start(world, id, [1, 2, 3]) for id in (2, 3)]
        await third.propose("later", timeout_s=30)
        assert [entry.value async for entry in second.entries()] == ["first", "later"]

    World(1, settings=settings).run(scenario)


@pytest.mark.slow
def test_cluster_begins_although_an_empty_node_has_another_list(settings):
    async def scenario(world):
        await start(world, 1, [1, 2])
        await start(world, 2, [1, 2, 3])
        await (await start(world, 3, [1, 2, 3])).propose("hello")
        assert logged(world, "not_founding") == []

    World(1, settings=settings).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("survivor", ["down", "running", "running 0.17.0"])
def test_majority_that_has_lost_its_directories_starts_no_second_cluster(settings, survivor, monkeypatch):
    def as_earlier_release(*arguments):
        answer = check_hello(*arguments)
        return replace(answer, has_cluster=False) if isinstance(answer, Refusal) else answer

    async def scenario(world):
        await world.start_all()
        await world.hosts[1].running.propose("hello")
        await world.sleep(1)
        await world.stop_all()
        if survivor != "down":
            await world.hosts[1].start()
        for id in 2, 3:
            world.hosts[id].wipe()
            await world.hosts[id].start()
        with pytest.raises(
            Unavailable, match="start node 1" if survivor == "down" else "another data directory"
        ):
            await world.hosts[2].running.propose("lost", timeout_s=20)

    if survivor == "running 0.17.0":
        monkeypatch.setattr(tcp, "check_hello", as_earlier_release)
        monkeypatch.setattr(udp, "check_hello", as_earlier_release)
    World(1, settings=settings).run(scenario)


@pytest.mark.slow
def test_other_node_at_a_listed_address_does_not_answer_for_the_listed_one(settings):
    async def scenario(world):
        await start(world, 4, [4, 5])
        world.nodes = {1: world.addresses[4], 2: world.addresses[2], 3: world.addresses[3]}
        _, third = [await world.hosts[id].start() for id in (2, 3)]
        with pytest.raises(Unavailable, match="needs all listed nodes"):
            await third.propose("lost", timeout_s=20)

    World(1, size=5, settings=settings).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("id", "listed", "joins", "is_voter", "others"),
    [
        (1, [1], False, True, [2]),
        (2, [2], False, True, [1]),
        (2, [2], False, False, [1]),
        (1, [1, 2], False, True, None),
        (1, [1], True, True, None),
        (1, [1], False, False, None),
    ],
    ids=["founder", "added voter", "learner", "whole list", "join", "only voter"],
)
def test_node_that_would_found_a_second_cluster_is_refused(id, listed, joins, is_voter, others):
    async def scenario(world):
        first = await start(world, 1, [1])
        world.hosts[2].joins = True
        await start(world, 2, [2])
        await first.members.add(2, world.addresses[2], voter=is_voter)
        await world.hosts[2].running.propose("before", timeout_s=30)
        await world.hosts[id].stop()
        world.hosts[id].joins = joins
        if others:
            with pytest.raises(
                ConfigurationError, match=f"only itself, but its log has other voters: {others[0]}"
            ):
                await start(world, id, listed)
        node = await start(world, id, [1, 2] if others else listed)
        await node.propose("after", timeout_s=30)
        assert [entry.value async for entry in node.entries()] == ["before", "after"]

    World(1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("crashes", [False, True])
def test_simulated_founder_restarts_after_its_cluster_has_grown(crashes):
    async def scenario(world):
        first, second = world.hosts.values()
        await first.start()
        await second.start()
        await first.running.members.add(2, world.addresses[2])
        if crashes:
            first.kill()
        else:
            await first.stop()
        await (await first.start()).propose("after", timeout_s=30)

    World(1, size=1, joiners=1).run(scenario)
