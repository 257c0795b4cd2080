"""Tests of the production node with a virtual clock, network and disk. They check the behaviour for users in virtual time."""

import asyncio
import contextlib
import hashlib
import os
import subprocess
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from tests.machinery import probe
from totora.config import Settings
from totora.errors import LogMismatch, OutcomeUnknown, RaftError, StorageError, Unavailable
from totora.raft.core.configuration import Configuration, Member
from totora.sim.world import Host, World, read_all

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[4]

TCP = Settings(segment_bytes=64 << 10)
UDP = Settings(segment_bytes=64 << 10, transport="udp")


def play[R](scenario: Callable[[World], Awaitable[R]], seed: int = 1, **options: object) -> R:
    return World(seed, **options).run(scenario)  # type: ignore[arg-type]


async def values(host: Host) -> list[str]:
    return [entry.value async for entry in host.running.entries()]


def others(world: World, host: Host) -> list[Host]:
    return [other for other in world.hosts.values() if other is not host]


@pytest.mark.parametrize("settings", [TCP, UDP], ids=["tcp", "udp"])
def test_any_node_takes_any_request(settings: Settings) -> None:
    """All nodes return the entry that one node appended."""

    async def scenario(world: World) -> None:
        await world.start_all()
        for id, host in world.hosts.items():
            await host.running.append([f"{id} a", f"{id} b"])
        expected = ["1 a", "1 b", "2 a", "2 b", "3 a", "3 b"]
        for host in world.hosts.values():
            assert await values(host) == expected
        await world.stop_all()

    play(scenario, settings=settings)


def founded(host: Host) -> bytes | None:
    """Return the id of the cluster from the first entry of the log on this disk."""
    return Configuration.decode(read_all(host.disk)[0].payloads()[0]).cluster_id


@pytest.mark.parametrize("settings", [TCP, UDP], ids=["tcp", "udp"])
@pytest.mark.parametrize("restarted", [False, True])
def test_double_bootstrap_gives_one_cluster(settings: Settings, restarted: bool) -> None:
    """The first leader creates the cluster and is disconnected before the others know.

    The next leader creates it again, and all nodes can join.
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.until(lambda: world.leader() is not None, step_s=0.0001)
        first = world.leader()
        assert first is not None
        world.isolate(first.id)
        await world.until(lambda: first.running.status().durable_index == 1)
        assert first.running.status().commit_index == 0
        first_id = founded(first)
        assert first.running.status().cluster_id is None, "not before it is committed"
        second = others(world, first)[0]
        await second.running.propose("x")
        assert founded(second) != first_id
        if restarted:
            first.kill()
            await first.start()
        world.heal()
        assert [entry.value async for entry in first.running.entries()] == ["x"]
        assert first.running.status().cluster_id == second.running.status().cluster_id is not None
        await world.stop_all()

    play(scenario, settings=settings)


@pytest.mark.parametrize("size", [3, 5])
def test_killed_leader_is_replaced_within_150_ms(size: int) -> None:
    """The time is from `kill -9` to the first entry that another node commits, with default timeouts.

    The median of 25 runs is far below the limit.
    """

    async def scenario(world: World) -> float:
        await world.start_all()
        leader = await world.elected()
        await leader.running.propose("before")
        survivor = others(world, leader)[0].running
        leader.kill()
        began_ns = world.loop.now_ns
        await survivor.propose("after")
        took_ms = (world.loop.now_ns - began_ns) / 1e6
        await world.stop_all()
        return took_ms

    took = sorted(play(scenario, seed, size=size) for seed in range(25))
    assert took[-1] < 150
    assert took[len(took) // 2] < 60


def test_failover_after_host_loss_within_two_timeouts() -> None:
    """No connection is reset. The replacement takes an election timeout and the election."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        survivor = others(world, leader)[0].running
        leader.lose_power()
        began_ns = world.loop.now_ns
        await survivor.propose("after", timeout_s=10)
        assert world.loop.now_ns - began_ns < 2 * world.settings.election_max_ns
        await leader.start()
        await world.until(lambda: leader.running.status().commit_index == survivor.status().commit_index)
        assert await values(leader) == ["after"]
        await world.stop_all()

    for seed in range(5):
        play(scenario, seed)


def test_cluster_survives_total_power_loss() -> None:
    """All acknowledged entries are there, the term rises, and a new entry can be appended."""

    async def scenario(world: World) -> None:
        await world.start_all()
        for n in range(10):
            await world.hosts[1 + n % 3].running.propose(f"entry {n}")
        term = (await world.elected()).running.status().term
        for host in world.hosts.values():
            host.lose_power()
        await world.start_all()
        assert (await world.elected()).running.status().term > term
        await world.hosts[2].running.propose("on")
        for host in world.hosts.values():
            assert await values(host) == [*(f"entry {n}" for n in range(10)), "on"]
        await world.stop_all()

    for seed in range(5):
        play(scenario, seed)


def test_isolated_leader_steps_down_with_unknown_outcomes() -> None:
    """The majority elects a new leader.

    Entries that the old leader accepted in the meantime are reported as unknown and never appear.
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        world.isolate(leader.id)
        lost = leader.running.propose("lost", timeout_s=4)
        await world.until(lambda: leader.role != "leader")
        await others(world, leader)[0].running.propose("kept")
        with pytest.raises(OutcomeUnknown):
            await lost
        world.heal()
        await world.elected()
        await world.until(lambda: len({h.running.status().commit_index for h in world.hosts.values()}) == 1)
        assert await values(leader) == ["kept"]
        await world.stop_all()

    for seed in range(5):
        play(scenario, seed)


def test_without_a_majority_requests_wait_and_are_unavailable() -> None:
    """A request that never left its node certainly has no effect. The error contains the reason."""

    async def scenario(world: World) -> None:
        await world.hosts[1].start()
        with pytest.raises(Unavailable, match="1 of 3 voters reachable"):
            await world.hosts[1].running.propose("never", timeout_s=3)
        waiting = world.hosts[1].running.propose("late", timeout_s=60)
        await world.sleep(20)
        await world.hosts[2].start()
        await world.hosts[3].start()
        await waiting
        assert await values(world.hosts[2]) == ["late"]
        await world.stop_all()

    play(scenario)


def test_separate_iterations_have_separate_timeouts() -> None:
    """This also applies if neither request can be sent. The later one does not fail at the deadline of the earlier one."""

    async def scenario(world: World) -> None:
        await world.hosts[1].start()
        ended: list[float] = []

        async def propose() -> None:
            with pytest.raises(Unavailable):
                await world.hosts[1].running.propose("never")
            ended.append(world.loop.now_ns / 1e9)

        began = world.loop.now_ns / 1e9
        first = world.loop.create_task(propose())
        await world.sleep(2)
        second = world.loop.create_task(propose())
        await asyncio.gather(first, second)
        timeout_s = world.settings.request_timeout_s
        assert ended == pytest.approx([began + timeout_s, began + 2 + timeout_s], abs=0.1)
        await world.stop_all()

    play(scenario)


def test_paused_leader_comes_back_as_a_follower() -> None:
    """The process is stopped for a minute. Other nodes lead in the meantime and ignore its messages."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        leader.pause()
        await others(world, leader)[0].running.propose("meanwhile", timeout_s=10)
        await world.sleep(60)
        leader.resume()
        await world.until(lambda: leader.role == "follower")
        await leader.running.propose("after")
        assert await values(leader) == ["meanwhile", "after"]
        await world.stop_all()

    for seed in range(5):
        play(scenario, seed)


def test_failed_sync_stops_the_node_and_no_other() -> None:
    """The sync fails once with EIO. The error of the node names the file, and the majority continues."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        victim = others(world, leader)[0]
        victim.fail_next("sync")
        ended = world.loop.create_task(victim.running.stopped())
        await leader.running.propose("goes on")
        cause = await ended
        assert isinstance(cause, StorageError)
        assert cause.path.startswith("/host-")
        await leader.running.propose("and on")
        await victim.start()
        await world.elected()
        await world.until(
            lambda: victim.running.status().commit_index == leader.running.status().commit_index
        )
        assert await values(victim) == ["goes on", "and on"]
        await world.stop_all()

    play(scenario)


def test_wiped_node_is_refused() -> None:
    """The node returns with its old id and an empty disk (`wiped_node_returns`). Its vote does not count."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        await leader.running.propose("before")
        victim, other = others(world, leader)
        await world.until(lambda: all(member.store_id for member in _members(leader)))
        victim.lose_power()
        victim.disk.wipe()
        await victim.start()
        await world.sleep(10)
        status = victim.running.status()
        assert status.leader is None
        assert [
            peer.refused is not None and "another data directory" in peer.refused for peer in status.peers
        ] == [
            True,
            True,
        ]
        other.lose_power()
        with pytest.raises(RaftError):
            await leader.running.propose("no majority without it", timeout_s=5)
        await world.stop_all()

    play(scenario)


def _members(host: Host) -> list[Member]:
    return list(probe.raft(host.running).configuration.members)


def test_condition_holds_on_one_of_two_racing_appends() -> None:
    """Two nodes append with a condition on the same last entry. One succeeds, and the other gets the new last entry."""

    async def scenario(world: World) -> None:
        await world.start_all()
        first = await world.hosts[1].running.propose("first")
        outcomes = await asyncio.gather(
            *(
                world.hosts[id].running.append(
                    [f"by {id}"], prev_log_index=first.index, prev_log_term=first.term
                )
                for id in (1, 2, 3)
            ),
            return_exceptions=True,
        )
        lost = [outcome for outcome in outcomes if isinstance(outcome, LogMismatch)]
        assert len(lost) == 2
        assert {(error.last_index, error.last_term) for error in lost} == {(first.index + 1, first.term)}
        await world.stop_all()

    for seed in range(5):
        play(scenario, seed)


# -- determinism


def digest(seed: int) -> str:
    """Return a digest of all bytes that nodes sent over streams and of their logs, in a run with faults of all kinds."""
    world = World(seed)
    seen = hashlib.sha256()
    world.network.tap = lambda end, data: seen.update(data)
    rng = world.fork()

    async def scenario(world: World) -> None:
        await world.start_all()
        tasks: list[asyncio.Task[None]] = []
        for n in range(30):
            host = world.hosts[1 + int(rng.random() * 3)]
            if not host.up:
                await host.start()
            elif rng.random() < 0.2:
                host.lose_power()
            elif rng.random() < 0.2:
                world.isolate(host.id)
            else:
                world.heal()
            up = [other for other in world.hosts.values() if other.up]
            tasks += [world.loop.create_task(_quietly(other, f"{n} by {other.id}")) for other in up]
            await world.sleep(rng.random())
        await asyncio.wait(tasks, timeout=2)
        await world.stop_all()

    world.run(scenario)
    seen.update(repr(world.log).encode())
    return seen.hexdigest()


async def _quietly(host: Host, value: str) -> None:
    with contextlib.suppress(RaftError):
        await host.running.propose(value, timeout_s=1)


def test_same_seed_gives_the_same_run_in_any_process() -> None:
    """The runs are identical for other values of PYTHONHASHSEED, with which sets and dictionaries of strings
    have other orders.
    """
    expected = digest(7)
    assert digest(7) == expected
    assert digest(8) != expected
    for hash_seed in ("0", "4711"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": f"{ROOT}:{ROOT / 'src'}"}
        script = "from tests.raft.node.simulated.test_world import digest; print(digest(7))"
        ended = subprocess.run(
            [sys.executable, "-c", script],
            cwd=ROOT,
            env=environment,
            capture_output=True,
            text=True,
            check=True,
        )
        assert ended.stdout.strip() == expected
