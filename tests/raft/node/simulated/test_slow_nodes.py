"""Slow event loops, disks and calls are reported, and a slow leader transfers its leadership."""

import asyncio

import pytest

from tests.machinery import probe
from tests.machinery.sizes import sized
from totora.config import Settings
from totora.raft.node.health.delays import CALL_NAMES_MAX
from totora.sim import Cluster
from totora.sim.env.gate import Gate
from totora.sim.world import World

pytestmark = pytest.mark.slow


async def block(hosts, seconds, each_s=0.3):
    """Block the event loops of `hosts()` again and again."""
    for _ in range(round(seconds / each_s)):
        blocked = list(hosts())
        for host in blocked:
            host.pause()
        await asyncio.sleep(each_s)
        for host in blocked:
            host.resume()
        await asyncio.sleep(1e-6)


async def write(host):
    while True:
        await host.running.propose("entry")
        await asyncio.sleep(0.2)


async def slow_down(part, hosts, seconds):
    if part == "event_loop":
        await block(lambda: hosts, seconds)
        return
    usual = hosts[0].writer.delay_ns
    for host in hosts:
        host.writer.delay_ns = 300_000_000, 400_000_000
    await asyncio.sleep(seconds)
    for host in hosts:
        host.writer.delay_ns = usual


async def started(world):
    """The leader, then the followers."""
    await world.start_all()
    await asyncio.sleep(6)
    return sorted(world.hosts.values(), key=lambda host: host.role != "leader")


def logged(world, name):
    return [fields for _, _, event, fields in world.log if event == name]


def samples(host, name):
    [metric] = (metric for metric in host.running.metrics() if metric.name == name)
    return {label: sample.value for sample in metric.samples for label in sample.labels.values()}


@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("part", ["event_loop", "disk"])
@pytest.mark.parametrize(
    ("slow", "leaders"),
    [([0], [1, 2]), ([0, 1], [2]), ([1], [0]), ([0, 1, 2], [0])],
    ids=["leader", "leader and follower", "follower", "all"],
)
def test_slow_nodes_are_reported_and_a_fast_one_leads(transport, part, slow, leaders):
    async def scenario(world):
        hosts = await started(world)
        term, name = hosts[0].raft.current_term, part.replace("_", " ")
        writing = asyncio.create_task(write(hosts[2]))
        await slow_down(part, [hosts[index] for index in slow], 9)
        assert hosts.index(world.leader()) in leaders
        assert world.leader().raft.current_term == term + (leaders != [0])
        for index, host in enumerate(hosts):
            assert (f"node {host.id} has a slow {name}" in str(host.running.status().why)) == (index in slow)
            assert samples(host, "totora_slow") == {"event_loop": 0, "disk": 0, part: index in slow}
            parts = [each["part"] for each in logged(world, "slow") if each["node"] == host.id]
            assert parts == [name] * (index in slow)
        assert writing.cancel(), "no write has failed"
        await world.until(lambda: not any(host.running.status().slow for host in hosts))
        assert len(logged(world, "slow_ended")) == len(slow)

    World(1, settings=Settings(segment_bytes=64 << 10, transport=transport)).run(scenario)


def test_short_and_occasional_delays_change_nothing():
    async def scenario(world):
        leader, *_ = await started(world)
        await block(lambda: [leader], 8, each_s=0.12)
        for _ in range(3):
            await block(lambda: [leader], 2.4, each_s=0.6)
            await asyncio.sleep(10)
        await block(world.hosts.values, 20, each_s=20)
        await asyncio.sleep(2)
        assert not logged(world, "slow")
        assert world.leader() is leader

    World(1).run(scenario)


@pytest.mark.parametrize("priority", [0, 5])
def test_no_flapping_if_every_leader_becomes_slow(priority):
    async def scenario(world):
        world.hosts[1].priority = priority
        hosts = await started(world)
        term = hosts[0].raft.current_term
        await block(lambda: [host for host in hosts if host.role == "leader"], sized(small=45, large=280))
        assert world.leader().raft.current_term == term + 2

    World(1).run(scenario)


def test_preferred_member_returns_after_a_penalty_that_doubles():
    async def scenario(world):
        world.hosts[1].priority = 5
        preferred, *_ = await started(world)
        for penalty_s in 300, 600:
            await block(lambda: [preferred], 9)
            await asyncio.sleep(penalty_s - 10)
            assert preferred.role == "follower"
            await world.until(lambda: preferred.role == "leader", within_s=15)

    World(1).run(scenario)


def test_names_of_slow_calls_are_limited():
    async def scenario(world):
        node = await world.hosts[1].start()
        for number in range(CALL_NAMES_MAX + 10):
            probe.runtime(node).delays.add_call(f"Command{number}", 10**9)
        assert samples(world.hosts[1], "totora_slow_calls")["other calls"] == 10
        assert len(node.status().slow) == len(logged(world, "slow_call")) == CALL_NAMES_MAX + 1
        await asyncio.sleep(61)
        assert not node.status().slow

    World(1).run(scenario)


def test_slow_calls_are_named_in_every_role():
    class Machine:
        def apply(self, command: int | str) -> None:
            if command == "slow":
                cluster.world.loop.spend(200_000_000)

        def query(self, query: float) -> None:
            self.apply("slow")

    with Cluster(3, machine=Machine) as cluster:
        cluster.start().settle()
        cluster.call(lambda node: asyncio.gather(*map(node.apply, [1, "slow", 2, "slow", 3])))
        for id in 1, 2, 3:
            cluster.query(0.5, at=id)
            assert samples(cluster.host(id), "totora_slow_calls") == {"str": 2, "float": 1}
            assert f"node {id} took 0.20 s to execute str" in cluster.status(id).slow
        assert len(logged(cluster.world, "slow_call")) == 6


@pytest.mark.parametrize("pause_s", [1, 1.5])
def test_leader_that_blocks_with_pauses_hands_over(pause_s):
    async def scenario(world):
        leader, *_ = await started(world)
        for _ in range(int(10 / (0.3 + pause_s))):
            await block(lambda: [leader], 0.3)
            await asyncio.sleep(pause_s)
        assert leader.role == "follower"
        assert "slow event loop" in leader.running.status().why

    World(1).run(scenario)


def test_only_a_single_long_call_is_named_while_it_runs():
    class Machine:
        def apply(self, command: float) -> None:
            Gate.inside().on_command()

        def query(self, query: str) -> None:
            self.apply(0)

    with Cluster(1, machine=Machine) as cluster:
        cluster.start().settle()
        cluster.host(1).command_ns = 1_500_000_000
        cluster.call(lambda node: asyncio.gather(*(node.apply(0.0, timeout_s=60) for _ in range(4))))
        assert not logged(cluster.world, "still_running")
        cluster.host(1).command_ns = 40_000_000_000
        cluster.call(lambda node: node.apply(0.0, timeout_s=60))
        index = cluster.status(1).applied_index
        cluster.call(lambda node: node.query("", timeout_s=60))
        named = [fields for _, _, event, fields in cluster.world.log if event == "still_running"]
        assert [(each["call"], each["duration_s"]) for each in named] == [
            (call, duration_s) for call in ("float", "str") for duration_s in (2, 32)
        ]
        assert 0 <= index - named[0]["index"] <= 1  # The leader may have appended a note.
