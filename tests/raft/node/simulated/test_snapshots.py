"""Tests of snapshots in complete clusters: short logs, restarted nodes, interrupted transfers and different state machines."""

import random
from collections.abc import Iterator
from typing import Any

import pytest

from tests.machinery import probe
from tests.raft.node.simulated.snapshot_runs import VALUE, events, fill, play, settled
from totora import Replicated, Settings, command
from totora.errors import Compacted, OutcomeUnknown, RaftError
from totora.raft.core.messages import ChunkAccepted
from totora.sim import Cluster
from totora.sim.workloads.key_value import Command, Get, KeyValue, Put, Value
from totora.sim.world import Host, World
from totora.types import Entry


def machines(world: World) -> list[dict[str, Value]]:
    return [dict(host.machine.values) for host in world.hosts.values() if isinstance(host.machine, KeyValue)]


def snapshots_of(host: Host) -> list[str]:
    return [name for name in host.disk.list() if name.endswith(".snapshot")]


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_lagging_node_catches_up_after_compaction(transport: Any) -> None:
    """The node gets the leader's snapshot and the entries after it.

    In the end all machines and all snapshot files are the same.
    """
    settings = Settings(segment_bytes=8 << 10, snapshot_bytes=8 << 10, transport=transport)

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        away = next(host for host in world.hosts.values() if host is not leader)
        await fill(world, 5)
        away.kill()
        await fill(world, 150)
        status = leader.running.status()
        assert 1 < status.first_index <= status.snapshot_index
        await away.start()
        await settled(world)
        assert events(world, away, "snapshot_installed")
        await fill(world, 20)
        await settled(world)
        first, *others = machines(world)
        assert others == [first] * 2
        for host in world.hosts.values():
            assert len(snapshots_of(host)) == 2
            assert host.running.status().first_index > 100
            logs = [name for name in host.disk.list() if name.endswith(".log")]
            assert len(logs) <= 5, "segments that nobody needs are gone"
        newest = [max(snapshots_of(host)) for host in world.hosts.values()]
        files = {
            bytes(h.disk.open(name).pread(1 << 20, 0))
            for h, name in zip(world.hosts.values(), newest, strict=True)
        }
        assert len(set(newest)) == len(files) == 1, "the marks are in the log, so the files are the same"
        await world.stop_all()

    play(scenario, settings)


@pytest.mark.slow
def test_restart_begins_with_the_snapshot() -> None:
    """Only the entries after the snapshot are applied again. The results of earlier commands are not needed."""
    applied: list[int] = []

    class Counting(KeyValue):
        def apply(self, command: Command) -> Value | None:
            applied[-1] += 1
            return super().apply(command)

    def machine() -> KeyValue:
        applied.append(0)
        return Counting()

    async def scenario(world: World) -> None:
        host = world.hosts[1]
        await host.start()
        await fill(world, 100)
        await settled(world)
        before = machines(world)
        for stop in (host.kill, host.lose_power):
            stop()
            await host.start()
            await settled(world)
            assert machines(world) == before
            assert 0 < applied[-1] < 50
            assert await host.running.query(Get("key 4")) == f"99 {VALUE}"
        await world.stop_all()

    play(scenario, size=1, machine=machine)


@pytest.mark.slow
def test_interrupted_transfer_resumes() -> None:
    """The link breaks repeatedly. Hardly any piece is sent more than once."""
    chunks: list[int] = []

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        away = next(host for host in world.hosts.values() if host is not leader)
        away.kill()
        rng = random.Random(1)
        for number in range(100):
            value = rng.randbytes(15_000).hex()
            await leader.running.apply(Put(f"key {number}", value))
        await settled(world)
        size_bytes = events(world, leader, "snapshotted")[-1]["size_bytes"]
        assert size_bytes > 1_000_000
        runtime = probe.runtime(leader.running)
        send = runtime.send

        def counted(peer: int, message: Any) -> object:
            if isinstance(message, ChunkAccepted):
                chunks.append(len(message.data))
                if len(chunks) % 2 == 0:
                    world.loop.call_at_ns(world.loop.now_ns + 5_000_000, cut)
            return send(peer, message)

        def cut() -> None:
            world.network.reset(leader.name, away.name)

        runtime.send = counted
        await away.start()
        await world.until(lambda: events(world, away, "snapshot_installed"))
        await settled(world)
        first, *others = machines(world)
        assert others == [first] * 2
        assert len(events(world, away, "link_lost")) >= 2
        assert sum(chunks) < 3 * size_bytes
        await world.stop_all()

    play(scenario, Settings(segment_bytes=64 << 10, snapshot_bytes=1 << 20, snapshot_rate_bytes=4 << 20))


@pytest.mark.slow
def test_transfer_resumes_with_new_leader() -> None:
    """The next leader has the same file, because the marks for snapshots are in the log."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        away = next(host for host in world.hosts.values() if host is not leader)
        away.kill()
        rng = random.Random(1)
        for number in range(70):
            await leader.running.apply(Put(f"key {number}", rng.randbytes(15_000).hex()))
        await settled(world)
        size_bytes = events(world, leader, "snapshotted")[-1]["size_bytes"]
        await away.start()

        def fetching() -> int:
            node = away.running
            coming = probe.engine(node).snapshots.fetching if probe.has_runtime(node) else None
            return 0 if coming is None else coming[1]

        await world.until(lambda: 0 < fetching() < size_bytes / 2)
        kept = fetching()
        leader.kill()
        others = [host for host in world.hosts.values() if host not in (leader, away)]
        await world.elected_among(*(host.id for host in (*others, away)))
        await world.until(lambda: fetching() > kept)
        assert fetching() < size_bytes, "it did not begin anew"
        await world.until(lambda: events(world, away, "snapshot_installed"))
        await leader.start()
        await settled(world)
        first, *same = machines(world)
        assert same == [first] * 2
        await world.stop_all()

    play(scenario, Settings(segment_bytes=64 << 10, snapshot_bytes=1 << 20, snapshot_rate_bytes=256 << 10))


@pytest.mark.slow
def test_older_snapshot_serves_if_the_newest_is_damaged() -> None:
    """The log after the older snapshot was kept, so no data is lost. The node reports the damage."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected()
        await fill(world, 100)
        await settled(world)
        before = machines(world)
        host = world.hosts[1]
        await host.stop()
        name = max(snapshots_of(host))
        host.disk.flip(name, host.disk.open(name).size() // 2)
        await host.start()
        (damaged,) = events(world, host, "snapshot_damaged")
        assert name in damaged["cause"]
        await settled(world)
        assert machines(world) == before
        await world.stop_all()

    play(scenario)


@pytest.mark.slow
def test_no_space_for_snapshot_stops_no_node() -> None:
    """The log continues to work, and at the next mark there may be enough space."""

    async def scenario(world: World) -> None:
        host = world.hosts[1]
        await host.start()
        await fill(world, 5)
        host.fail_next("create")
        await fill(world, 30)
        await settled(world)
        assert len(events(world, host, "snapshot_failed")) == 1
        await fill(world, 30)
        await settled(world)
        assert host.running.status().snapshot_index > 0
        await world.stop_all()

    play(scenario, Settings(segment_bytes=1 << 20, snapshot_bytes=8 << 10), size=1)


@pytest.mark.slow
def test_machine_that_gives_no_snapshots_keeps_its_log() -> None:
    """A machine that cannot restore a snapshot raises an error and does not continue with an incomplete state."""

    class Plain:
        def __init__(self) -> None:
            self.applied = 0

        def apply(self, command: Command) -> int:
            self.applied += 1
            return self.applied

        def query(self, query: Get) -> int:
            return self.applied

    async def scenario(world: World) -> None:
        host = world.hosts[1]
        await host.start()
        await fill(world, 60)
        await settled(world)
        assert host.running.status().snapshot_index == 0
        await host.stop()
        world.machine = KeyValue
        await host.start()
        await fill(world, 60)
        await settled(world)
        await host.stop()
        world.machine = Plain
        with pytest.raises(RaftError, match="no restore"):
            await host.start()

    play(scenario, size=1, machine=Plain)


@pytest.mark.slow
def test_generator_snapshot_is_point_in_time() -> None:
    """A generator function does not run when it is called.

    The node runs it to its end immediately, because otherwise it would return later data.
    """

    class Lazy:
        """A state machine whose snapshot is a generator, the simplest way to write it."""

        def __init__(self) -> None:
            self.values: dict[str, Value] = {}

        def apply(self, command: Command) -> None:
            assert isinstance(command, Put)
            self.values[command.key] = command.value

        def query(self, query: Get) -> Value | None:
            return self.values.get(query.key)

        def snapshot(self) -> Iterator[bytes]:
            for key, value in self.values.items():
                yield f"{key}\0{value}".encode()

        def restore(self, parts: Iterator[bytes]) -> None:
            self.values = {}
            for part in parts:
                key, _, value = part.decode().partition("\0")
                self.values[key] = value

    async def scenario(world: World) -> None:
        host = world.hosts[1]
        await host.start()
        node = host.running
        for number in range(30):
            calls = [node.apply(Put(f"key {number} {n}", f"{number} {n} {VALUE}")) for n in range(10)]
            for call in calls:
                await call
        await settled(world)
        values = host.machine.values  # type: ignore[union-attr]
        host.kill()
        await host.start()
        await settled(world)
        assert host.machine.values == values  # type: ignore[union-attr]
        await world.stop_all()

    play(scenario, size=1, machine=Lazy)


@pytest.mark.slow
def test_unserializable_machine_is_reported() -> None:
    """An error in `snapshot` only prevents this snapshot. An error in `restore` stops the node."""

    class Broken(KeyValue):
        def snapshot(self) -> Iterator[bytes]:
            raise LookupError("not today")

    async def scenario(world: World) -> None:
        host = world.hosts[1]
        await host.start()
        await fill(world, 60)
        assert [fields["cause"] for fields in events(world, host, "snapshot_failed")][:1] == ["not today"]
        assert host.running.status().snapshot_index == 0
        await world.stop_all()

    play(scenario, size=1, machine=Broken)


@pytest.mark.slow
def test_plain_log_is_optionally_compacted() -> None:
    """The log keeps at least the requested amount.

    A read of earlier entries raises a specific error, and all kept entries can be read.
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        away = next(host for host in world.hosts.values() if host is not leader)
        away.kill()
        for number in range(100):
            await leader.running.propose(f"{number} {VALUE}")
        await world.sleep(1)
        status = leader.running.status()
        assert status.first_index > 1
        with pytest.raises(Compacted, match="compacted") as raised:
            await leader.running.index_range(2, 3)
        assert raised.value.first_index == status.first_index
        with pytest.raises(Compacted):
            _ = [entry async for entry in leader.running.entries(2)]
        kept: list[Entry[Any]] = [entry async for entry in leader.running.entries()]
        assert kept[-1].value == f"99 {VALUE}"
        assert sum(len(entry.value) for entry in kept) >= 0.8 * (8 << 10)
        await away.start()
        await world.until(lambda: away.running.status().commit_index >= kept[-1].index)
        first_index = away.running.status().first_index
        theirs = [entry async for entry in away.running.entries()]
        assert theirs == [entry for entry in kept if entry.index >= first_index]
        await world.stop_all()

    play(scenario, machine=lambda: None, entry_type=str)


@pytest.mark.slow
def test_calls_across_an_installation_get_an_outcome() -> None:
    """The command is in the snapshot, so it took effect, but this node does not know its result.

    A query is answered after the installation.
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        away = next(host for host in world.hosts.values() if host is not leader)
        await fill(world, 5)
        command = away.running.apply(Put("mine", 1), timeout_s=60)
        await world.sleep(0.000_1)
        world.isolate(away.id)
        for host in world.hosts.values():
            if host is not away:
                world.network.reset(host.name, away.name)
        await fill(world, 100)
        await settled_but(world, away)
        query = away.running.query(Get("key 0"), timeout_s=60)
        world.heal()
        outcome: Any
        try:
            outcome = await command
        except OutcomeUnknown as error:
            outcome = error
        assert outcome is None or isinstance(outcome, OutcomeUnknown)
        assert await query == f"95 {VALUE}"
        assert events(world, away, "snapshot_installed")
        await world.stop_all()

    play(scenario)


async def settled_but(world: World, away: Host) -> None:
    await world.until(
        lambda: all(h.running.status().snapshot_index > 0 for h in world.hosts.values() if h is not away)
    )


class Journal(Replicated):
    lines: list[int]

    @command
    def add(self, line: int) -> None:
        self.lines.append(line)


def test_no_command_is_repeated_after_a_snapshot():
    with Cluster(3, machine=Journal, settings=Settings(snapshot_bytes=1_000, segment_bytes=4_096)) as cluster:
        leader = cluster.start().settle().leader()
        lagging = min(cluster.others(leader))
        journal = cluster.attach(Journal())
        cluster.stop(lagging)
        for line in range(40):
            cluster.call(lambda _, line=line: journal.add(line), at=leader)
        cluster.start(lagging).advance(10)
        assert cluster.machine(lagging).objects["Journal"].lines == list(range(40))


def test_restart_applies_committed_commands_once():
    with Cluster(3, machine=Journal) as cluster:
        leader = cluster.start().settle().leader()
        journal = cluster.attach(Journal())
        cluster.call(lambda _: journal.add(1), at=leader)
        cluster.partition({leader}, cluster.others(leader))
        cluster.spawn(lambda _: journal.add(2), at=leader)
        cluster.advance(0.1).kill(leader)
        cluster.start(leader).advance(1)
        assert cluster.machine(leader).objects["Journal"].lines == [1]
