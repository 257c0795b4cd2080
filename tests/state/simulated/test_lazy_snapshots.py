"""A node reads the parts of a snapshot before the next command, unless they come from a copy. If that is slow, it warns."""

import asyncio
from itertools import chain, repeat

import pytest

from tests.machinery import probe
from tests.machinery.snapshot_machines import SHARING, SNAPSHOTS, STATES, machine_of
from totora.machines import Buckets
from totora.sim.env.clock import MS
from totora.sim.world import SEGMENT_BYTES, World
from totora.state.apply.parts import parts_of_machine
from totora.state.replica.saver import GROUP_BYTES, SaveJob

pytestmark = pytest.mark.slow

MACHINES = SHARING | {
    f"{state}, {snapshot}": machine_of(state, snapshot) for state in STATES for snapshot in SNAPSHOTS
}
ONE_PIECE_AT_A_TIME = probe.Limits(limits={GROUP_BYTES: 1}, segment_bytes=SEGMENT_BYTES)
MIB = bytes(1 << 20)


async def save_during_commands(world, commands):
    """The parts of a snapshot for which commands are waiting. Its writes are slow, so they run as early as they may."""
    host, pieces = world.hosts[1], []
    saved = asyncio.Event()

    class Job(SaveJob):
        def write(self, group):
            pieces.extend(piece.data for piece in group)

    probe.replica(host.running).context.keeper.delay_ns = (20 * MS, 20 * MS)
    results = asyncio.gather(*map(host.running.apply, commands))
    probe.replica(host.running).context.saver.start(job := Job(None, lambda _: saved.set()))
    await results
    await saved.wait()
    assert job.failure is None
    return list(parts_of_machine(iter(pieces)))


@pytest.mark.parametrize("name", MACHINES)
def test_snapshot_has_no_later_command(name):
    async def scenario(world):
        node = await world.hosts[1].start()
        await asyncio.gather(node.apply(0), node.apply(1))
        restored = MACHINES[name]()
        restored.restore(iter(await save_during_commands(world, [2, 3])))
        assert restored.query(None) == [0, 1]
        await world.stop_all()

    World(1, size=1, machine=MACHINES[name], settings=ONE_PIECE_AT_A_TIME).run(scenario)


def slowly(world, count):
    for _ in range(count):
        world.loop.now_ns += 10 * MS
        yield b"."


LARGE = {
    "many bytes": (lambda world: repeat(MIB, 20), False, 20),
    "slow": (lambda world: slowly(world, 300), False, 300),
    "frozen": (lambda world: chain(Buckets().frozen(), repeat(MIB, 20)), False, 0),
    "declared": (lambda world: slowly(world, 150), True, 0),
}


@pytest.mark.parametrize("name", LARGE)
def test_commands_wait_for_all_parts_unless_those_come_from_a_copy(name):
    make_parts, is_copy, count_ahead = LARGE[name]

    class Machine(machine_of("list", "list")):
        snapshot_is_copy = is_copy

        def snapshot(self):
            return (bytes([self.count]) + part for part in make_parts(world))

    async def scenario(world):
        await (await world.hosts[1].start()).apply(0)
        parts = await save_during_commands(world, [0])
        assert len(parts) >= 20
        assert [part[0] for part in parts].count(1) == count_ahead
        await world.stop_all()

    world = World(1, size=1, machine=Machine, settings=ONE_PIECE_AT_A_TIME)
    world.run(scenario)


@pytest.mark.parametrize(
    ("part_count", "is_copy", "warnings"), [(300, False, 1), (50, False, 0), (300, True, 0)]
)
def test_slow_snapshot_succeeds_and_the_node_warns_once_if_commands_wait(part_count, is_copy, warnings):
    class Machine(machine_of("list", "list")):
        snapshot_is_copy = is_copy

        def snapshot(self):
            return slowly(world, part_count)

    async def scenario(world):
        node = await world.hosts[1].start()
        for number in range(2):
            await node.apply(number)
            await node.snapshot(timeout_s=30)
        assert node.status().first_index > 1
        assert [event for _, _, event, _ in world.log].count("snapshot_blocks") == warnings
        await world.stop_all()

    world = World(1, size=1, machine=Machine)
    world.run(scenario)


def yielding(self):
    yield from self.items


@pytest.mark.parametrize("snapshot", [lambda self: self.items, lambda self: iter(self.items), yielding])
def test_list_of_parts_has_no_limit(snapshot):
    class Machine:
        def __init__(self):
            self.items = [MIB] * 18

        def apply(self, _: None) -> None:
            self.items.pop()

        query = restore = apply

    async def scenario(world):
        await (await world.hosts[1].start()).apply(None)
        assert len(await save_during_commands(world, [None])) == 17
        await world.stop_all()

    Machine.snapshot = snapshot
    World(1, size=1, machine=Machine).run(scenario)


def test_checkpoints_of_a_slow_snapshot_leave_most_of_the_time_to_commands():
    """The snapshot has few bytes, so its size alone would make the next checkpoint due at once."""
    began_ns = []

    class Machine(machine_of("list", "list")):
        def snapshot(self):
            began_ns.append(world.loop.now_ns)
            return slowly(world, 500)

    async def scenario(world):
        node = await world.hosts[1].start()
        while len(began_ns) < 5:
            await node.apply(0, timeout_s=30)
            await asyncio.sleep(1)
        await world.stop_all()

    world = World(1, size=1, machine=Machine)
    world.run(scenario)
    # Four snapshots take 20 s. A comparison may directly follow a checkpoint, so only their total share is limited.
    assert began_ns[4] - began_ns[0] >= 100_000 * MS
