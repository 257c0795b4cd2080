"""`Dict.mirror` in virtual time: its content and its age, while nodes fail and are cut off."""

import asyncio
import gc
import math
from contextlib import asynccontextmanager, suppress

import pytest

from tests.machinery.simulated.clients import client_elsewhere
from totora import ConfigurationError, InvalidRequest, RaftError, Unavailable
from totora.classes.objects import Objects
from totora.classes.ready_made import dictionary
from totora.classes.store.containers import pages
from totora.objects import Dict
from totora.sim import Cluster
from totora.sim.world import World

pytestmark = pytest.mark.slow

FRESH_S = 1.2
"""The age of a mirror whose cluster answers."""


def machine():
    return Objects([Dict(int)])


def play(scenario):
    async def started(world):
        await world.start_all()
        await world.elected()
        await scenario(world)

    World(1, machine=machine).run(started)


@asynccontextmanager
async def connected(world, *ids):
    numbers = Dict(int)
    async with client_elsewhere(world, *ids, objects=[numbers]):
        yield numbers


def test_mirror_follows_its_prefix():
    async def scenario(world):
        async with connected(world) as numbers:
            await numbers.put("a/old", 1)
            await numbers.put("b/other", 1)
            mirror = numbers.mirror("a/")
            assert mirror.age_s == math.inf
            with pytest.raises(ConfigurationError, match="await its refresh"):
                mirror.get("old")
            await mirror.refresh()
            assert mirror == {"old": 1}
            await numbers.put("a/short", 3, ttl_s=2)
            await numbers.put("a/new", 2)
            await numbers.delete("a/old")
            await world.sleep(0.1)
            assert list(mirror.items()) == [("new", 2), ("short", 3)]
            await world.sleep(3)
            assert (list(mirror), len(mirror), "new" in mirror, mirror.get("old", 0)) == (["new"], 1, True, 0)

    play(scenario)


@pytest.mark.parametrize("key", [None, "a/busy", "b/busy"])
def test_age_stays_low_with_and_without_changes(key):
    async def scenario(world):
        async with connected(world) as numbers:
            mirror = numbers.mirror("a/")
            await mirror.refresh()
            for number in range(200):
                await (numbers.put(key, number) if key else world.sleep(0.19))
                await world.sleep(0.01)
                assert mirror.age_s < FRESH_S

    play(scenario)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_age_grows_at_a_node_that_is_cut_off(role):
    """A client that knows other nodes continues there."""

    async def scenario(world):
        await world.sleep(1)
        id = next(host.id for host in world.hosts.values() if host.role == role)
        others = [other for other in world.hosts if other != id]
        async with (
            connected(world, id) as bound,
            connected(world, id, *others) as free,
            connected(world, *others) as writer,
        ):
            await writer.put("x", 1)
            stuck, moved = bound.mirror(), free.mirror()
            await asyncio.gather(stuck.refresh(), moved.refresh())
            world.isolate(id)
            await world.sleep(5)
            await writer.put("x", 2)
            await world.sleep(25)
            assert (stuck["x"], moved["x"]) == (1, 2)
            assert moved.age_s < FRESH_S < 30 <= stuck.age_s
            with pytest.raises(Unavailable):
                await stuck.refresh.using(timeout_s=1)()
            world.heal()
            await world.sleep(10)
            assert stuck["x"] == 2
            assert stuck.age_s < FRESH_S

    play(scenario)


def test_mirror_that_starts_during_an_outage():
    async def scenario(world):
        async with connected(world, 1) as numbers:
            await numbers.put("x", 1)
            world.isolate(1)
            strict, lenient = numbers.mirror(), numbers.mirror(initial={"x": 0, "y": 0})
            with pytest.raises(Unavailable):
                await strict.refresh()
            with pytest.raises(Unavailable):
                strict.get("x")
            assert (lenient.copy(), lenient.age_s) == ({"x": 0, "y": 0}, math.inf)
            world.heal()
            await world.sleep(15)
            assert strict == lenient == {"x": 1}

    play(scenario)


def test_mirror_that_missed_the_history_switches_to_the_new_keys_at_once(monkeypatch):
    monkeypatch.setattr(dictionary, "CHANGES_MAX", 8)
    monkeypatch.setattr(pages, "PAGE_MAX", 3)

    async def scenario(world):
        async with connected(world, 1) as reader, connected(world, 2, 3) as writer:
            await writer.put("gone", 1)
            mirror = reader.mirror()
            await mirror.refresh()
            world.isolate(1)
            await world.sleep(5)
            await writer.delete("gone")
            expected = {str(number): number for number in range(20)}
            await asyncio.gather(*(writer.put(*item) for item in expected.items()))
            world.heal()
            while mirror == {"gone": 1}:
                await world.sleep(0.001)
            assert mirror == expected

    play(scenario)


def test_mirror_loads_although_more_keys_change_meanwhile_than_the_history_keeps(monkeypatch):
    monkeypatch.setattr(dictionary, "CHANGES_MAX", 16)
    monkeypatch.setattr(pages, "PAGE_MAX", 8)

    async def scenario(world):
        async with connected(world) as numbers:
            expected = dict.fromkeys(map(str, range(400)), 0)
            await asyncio.gather(*(numbers.put(*item) for item in expected.items()))
            mirror = numbers.mirror()
            loading, changes = asyncio.ensure_future(mirror.refresh()), 0
            while not loading.done():
                changes += 1
                key = str(changes * 37 % 400)
                if changes % 2:
                    expected[key] = changes
                    await numbers.put(key, changes)
                else:
                    expected.pop(key, None)
                    await numbers.delete(key)
            await loading
            await mirror.refresh()
            assert changes > dictionary.CHANGES_MAX
            assert mirror == expected

    play(scenario)


def test_distant_mirror_loads_while_keys_are_added_at_the_end():
    async def scenario(world):
        for host in world.hosts.values():
            world.network.set_distance("elsewhere", host.name, 20_000_000)
        Objects([writer := Dict(int)]).bind(world.hosts[1].running)
        await writer.put("000", 0)
        async with connected(world) as numbers:
            mirror = numbers.mirror()
            loading, count = asyncio.ensure_future(mirror.refresh()), 1
            while not loading.done() and count < 300:
                await writer.put(f"{count:03}", count)
                await world.sleep(0.01)
                count += 1
            assert loading.done()
            await mirror.refresh()
            assert list(mirror.values()) == list(range(count))

    play(scenario)


@pytest.mark.parametrize("last", ["0", "z"], ids=["at the end", "before the last key"])
def test_mirror_loads_while_nearly_a_page_is_added_in_each_round_trip(monkeypatch, last):
    monkeypatch.setattr(pages, "PAGE_MAX", 4)

    async def scenario(world):
        for host in world.hosts.values():
            world.network.set_distance("elsewhere", host.name, 20_000_000)
        Objects([writer := Dict(int)]).bind(world.hosts[1].running)
        await asyncio.gather(*(writer.put(key, 0) for key in [*(f"{each:03}" for each in range(12)), last]))
        async with connected(world) as numbers:
            mirror = numbers.mirror()
            loading, puts = asyncio.ensure_future(mirror.refresh()), []
            while not loading.done() and len(puts) < 300:
                puts.append(writer.put(f"{12 + len(puts):03}", 0))
                await world.sleep(0.007)
            assert loading.done()
            await asyncio.gather(*puts)
            await mirror.refresh()
            assert len(mirror) == 13 + len(puts)

    play(scenario)


def test_page_for_a_mirror_examines_a_limited_number_of_keys(monkeypatch):
    monkeypatch.setattr(dictionary, "EXAMINED_MAX", 2)
    table = dictionary.Dictionary()
    for key in "a/4", "a/1", "a/2", "a/3", "b":
        table.put.direct(key, b"")
    assert table.unchanged_page.direct(1, "a/", None) == ((), "a/2")
    assert table.unchanged_page.direct(1, "a/", "a/2") == ((table.items["a/4"],), None)


def test_unused_mirror_stops():
    async def scenario(world):
        async with connected(world) as numbers:
            mirror = numbers.mirror()
            await mirror.refresh()
            task = mirror._follower._task
            del mirror
            gc.collect()
            await world.sleep(2)
            assert task.done()

    play(scenario)


@pytest.mark.parametrize("seed", range(2))
def test_mirror_has_every_write_that_is_older_than_its_age(seed):
    acknowledged, checked = {}, []

    async def write(world):
        async with connected(world) as numbers:
            for number in range(1, 1_000):
                with suppress(RaftError):
                    await numbers.put("x", number)
                    acknowledged[number] = cluster.now
                await asyncio.sleep(0.3)

    async def read(world, *ids):
        async with connected(world, *ids) as numbers:
            mirror, seen = numbers.mirror(initial={}), 0
            while True:
                limit_s = cluster.now - mirror.age_s
                due = max((number for number, at_s in acknowledged.items() if at_s < limit_s), default=0)
                assert mirror.get("x", 0) >= max(due, seen)
                seen = mirror.get("x", 0)
                checked.append(due)
                await asyncio.sleep(0.11)

    with Cluster(3, seed=seed, machine=machine) as cluster:
        cluster.start().leader()
        world = cluster.world
        tasks = [world.loop.create_task(each) for each in (write(world), read(world), read(world, 1))]
        cluster.chaos(30)
        cluster.advance(15)
        assert [task.exception() for task in tasks if task.done()] == []
        assert min(checked[-2:]) >= max(acknowledged) - 5 > 10
        for task in tasks:
            task.cancel()
        cluster.advance(1)


def test_wrong_arguments_are_refused_at_once():
    with pytest.raises(InvalidRequest, match="prefix"):
        Dict(int).mirror(b"a")
    with pytest.raises(InvalidRequest):
        Dict(int).mirror(initial={"a": "text"})
