"""A log without a state machine keeps what its settings promise, on every node and after every change."""

from copy import deepcopy

import pytest

from tests.machinery.simulated.clients import client_elsewhere
from totora import Compacted, ConfigurationError, InvalidRequest, Settings, StorageError
from totora.raft.core.retention import SNAPSHOTS_MAX
from totora.sim.workloads.key_value import Command, KeyValue
from totora.sim.world import World

KEPT_BYTES = 8_000
VALUE = "x" * 1_000
BY_SIZE = Settings(segment_bytes=4_096, snapshot_bytes=KEPT_BYTES)
UNTIL_TRIMMED = Settings(segment_bytes=4_096, snapshot_bytes=KEPT_BYTES, keep_until_trimmed=True)


async def append(world, count):
    leader = await world.until(world.leader)
    return [await leader.running.propose(VALUE) for _ in range(count)]


async def entries_of(host):
    return [entry async for entry in host.running.entries()]


def snapshots_of(host):
    return sorted(name for name in host.disk.list() if name.endswith(".snapshot"))


def copies_of(host):
    return [name for name in host.disk.list() if name.endswith(".oldest")]


async def replace_all(world):
    for old, new in (1, 4), (2, 5), (3, 6):
        await world.hosts[new].start()
        leader = await world.until(world.leader)
        await leader.running.members.replace(old, new, world.hosts[new].address, timeout_s=60)
        await world.hosts[old].stop()


async def restart_and_replace_all(world):
    await world.stop_all()
    for id in 1, 2, 3:
        await world.hosts[id].start()
    await replace_all(world)


async def damage_and_replace_all(world):
    for id in 1, 2, 3:
        host = world.hosts[id]
        for name in snapshots_of(host):
            host.disk.flip(name, 100)
    await replace_all(world)


@pytest.mark.parametrize("settings", [BY_SIZE, UNTIL_TRIMMED], ids=["by size", "until trimmed"])
@pytest.mark.parametrize("change", [replace_all, restart_and_replace_all, damage_and_replace_all])
def test_new_and_absent_members_get_the_kept_entries(change, settings):
    async def scenario(world):
        for id in 1, 2:
            await world.hosts[id].start()
        await world.hosts[3].start()
        await append(world, 1)
        await world.hosts[3].stop()
        written = await append(world, 45)
        needed = written[-25:] if settings.keep_until_trimmed else written[-7:]
        if settings.keep_until_trimmed:
            for id in 1, 2:
                world.hosts[id].running.trim(needed[0].index)
        await world.hosts[3].start()
        assert (await entries_of(world.hosts[3]))[-len(needed) :] == needed
        await change(world)
        for id in 4, 5, 6:
            kept = await entries_of(world.hosts[id])
            assert kept[-len(needed) :] == needed
            assert len(kept) <= len(needed) + 12

    World(1, joiners=3, settings=settings).run(scenario)


HARM = {
    "oldest is damaged": lambda disk, names: disk.flip(names[0], 100),
    "oldest is missing": lambda disk, names: disk.remove(names[0]),
    "only the newest is left": lambda disk, names: [disk.remove(name) for name in names[:-1]],
}


@pytest.mark.slow
@pytest.mark.parametrize("settings", [BY_SIZE, UNTIL_TRIMMED], ids=["by size", "until trimmed"])
@pytest.mark.parametrize("harm", HARM)
def test_new_member_gets_the_kept_entries_after_a_snapshot_of_a_stopped_node_was_lost(settings, harm):
    async def scenario(world):
        host, joiner = world.hosts.values()
        await host.start()
        written = await append(world, 45)
        needed = written[20:] if settings.keep_until_trimmed else written[-7:]
        if settings.keep_until_trimmed:
            host.running.trim(needed[0].index)
        await world.sleep(1)
        await host.stop()
        HARM[harm](host.disk, snapshots_of(host))
        await world.start_all()
        await host.running.members.add(joiner.id, joiner.address, timeout_s=60)
        assert (await entries_of(joiner))[-len(needed) :] == needed
        assert len(copies_of(host)) == 1

    World(1, size=1, joiners=1, settings=settings).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("settings", [BY_SIZE, UNTIL_TRIMMED], ids=["by size", "until trimmed"])
@pytest.mark.parametrize("offset", [0, 100, -1], ids=["magic", "summary", "end"])
def test_node_does_not_start_if_its_oldest_snapshot_and_the_copy_are_damaged(settings, offset):
    """As a leader, it could give its followers only the entries after the next one."""

    async def scenario(world):
        await world.start_all()
        host = await world.elected()
        written = await append(world, 45)
        if settings.keep_until_trimmed:
            host.running.trim(written[20].index)
        await world.sleep(1)
        await host.stop()
        oldest = snapshots_of(host)[0]
        for name in oldest, *copies_of(host):
            host.disk.flip(name, offset % len(host.disk.names[name].data))
        for _ in range(2):
            with pytest.raises(StorageError, match=f"{oldest}: damaged.*from another member"):
                await host.start()
        host.disk.remove(oldest)
        await host.start()
        assert (await entries_of(host))[-7:] == written[-7:]

    World(1, size=1, settings=settings).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("settings", [BY_SIZE, UNTIL_TRIMMED], ids=["by size", "until trimmed"])
def test_node_reports_that_its_oldest_snapshot_and_the_copy_were_deleted(settings):
    async def scenario(world):
        def warnings():
            return [fields["cause"] for _, _, event, fields in world.log if event == "snapshot_damaged"]

        await world.start_all()
        host, other, joiner = world.hosts.values()
        written = await append(world, 45)
        needed = written[20:] if settings.keep_until_trimmed else written[-7:]
        for each in (host, other) if settings.keep_until_trimmed else ():
            each.running.trim(needed[0].index)
        await world.sleep(1)
        await host.stop()
        await host.start()
        await host.stop()
        assert not warnings()
        for name in snapshots_of(host)[0], *copies_of(host):
            host.disk.remove(name)
        await host.start()
        await host.stop()
        (warning,) = warnings()
        assert f"get only the entries after {int(snapshots_of(host)[0].split('.')[0], 10)}." in warning
        assert "copy the file *.oldest from another member" in warning

        (name,) = copies_of(other)
        host.disk.names[name] = deepcopy(other.disk.names[name])
        await host.start()
        await (await world.elected_among(1, 2)).running.transfer(host.id)
        await host.running.members.add(joiner.id, joiner.address, timeout_s=60)
        assert (await entries_of(joiner))[-len(needed) :] == needed

    World(1, size=2, joiners=1, settings=settings).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("trimmed", "damaged"), [(0, 0), (20, 1), (20, -1)])
def test_node_starts_with_a_damaged_snapshot_that_no_follower_needs(trimmed, damaged):
    async def scenario(world):
        await world.start_all()
        host = await world.elected()
        written = await append(world, 45)
        host.running.trim(written[trimmed].index)
        await world.sleep(1)
        await host.stop()
        host.disk.flip(snapshots_of(host)[damaged], 100)
        await host.start()
        assert (await entries_of(host))[trimmed - 45 :] == written[trimmed:]

    World(1, size=1, settings=UNTIL_TRIMMED).run(scenario)


def test_trimmed_snapshot_does_not_return_if_the_disk_had_no_space_for_the_next_copy():
    """The trim deletes no segment here, so the log continues the trimmed snapshot after a restart."""

    async def scenario(world):
        await world.start_all()
        host = await world.elected()
        written = await append(world, 70)
        host.running.trim(written[36].index)
        await world.sleep(1)
        host.fill_disk(0)
        host.running.trim(written[50].index)
        await world.sleep(1)
        await host.stop()
        kept = snapshots_of(host)
        await host.start()
        assert snapshots_of(host) == kept

    settings = Settings(segment_bytes=32_768, snapshot_bytes=KEPT_BYTES, keep_until_trimmed=True)
    World(1, size=1, settings=settings).run(scenario)


def test_large_append_is_kept_until_enough_follows_it():
    async def scenario(world):
        await world.start_all()
        host = await world.elected()
        large = await host.running.append([VALUE] * 15)
        small = await append(world, 3)
        await world.sleep(1)
        assert await entries_of(host) == [*large, *small]
        small += await append(world, 6)
        await world.sleep(1)
        assert await entries_of(host) in (small, small[1:])

    World(1, size=1, settings=BY_SIZE).run(scenario)


@pytest.mark.slow
def test_untrimmed_log_has_a_bounded_number_of_snapshots_and_shrinks_again():
    async def scenario(world):
        await world.start_all()
        host = await world.elected()
        written = []
        for _ in range(2 * SNAPSHOTS_MAX):
            written += await host.running.append([VALUE] * 8)
            await world.sleep(0.05)
            assert len(snapshots_of(host)) <= SNAPSHOTS_MAX + 1
        await host.stop()
        await host.start()
        assert await entries_of(host) == written
        full_bytes = host.disk.used_bytes
        host.running.trim(written[-20].index)
        await world.sleep(1)
        assert (await entries_of(host))[-20:] == written[-20:]
        assert len(snapshots_of(host)) <= 6
        assert host.disk.used_bytes < full_bytes / 4

    World(1, size=1, settings=UNTIL_TRIMMED).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("through", ["node", "client"])
@pytest.mark.parametrize("count", [1, 30])
def test_watch_begins_at_the_oldest_entry_and_then_skips_nothing(through, count):
    async def scenario(world):
        await world.start_all()
        host = await world.elected()
        api = host.running
        if through == "client":
            api = client_elsewhere(world)
            await api.start()
        watch = api.watch("oldest")
        await append(world, count)
        await world.sleep(1)
        kept = await entries_of(host)
        assert (len(kept) < count) == (count == 30)
        assert [await anext(watch) for _ in kept] == kept
        await append(world, 30)
        with pytest.raises(Compacted):
            await anext(watch)
        if through == "client":
            await api.stop()

    World(1, size=1, settings=BY_SIZE).run(scenario)


def test_wrong_calls_are_refused():
    async def scenario(world):
        await world.start_all()
        node = (await world.elected()).running
        with pytest.raises(InvalidRequest, match="'oldest' or None, not 'first'"):
            node.watch("first")
        for before in -1, True, "3", None, 2.0:
            with pytest.raises(InvalidRequest, match="before is a whole number"):
                node.trim(before)

    World(1, size=1, settings=UNTIL_TRIMMED).run(scenario)


def test_trim_needs_its_setting():
    async def scenario(world):
        await world.start_all()
        with pytest.raises(ConfigurationError, match="keep_until_trimmed=True"):
            world.hosts[1].running.trim(1)

    World(1, size=1, settings=BY_SIZE).run(scenario)


def test_state_machine_refuses_the_setting():
    async def scenario(world):
        with pytest.raises(ConfigurationError, match="for a log without a state machine"):
            await world.hosts[1].start()

    World(1, size=1, settings=UNTIL_TRIMMED, machine=KeyValue, entry_type=Command).run(scenario)
