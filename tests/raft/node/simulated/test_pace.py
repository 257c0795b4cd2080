"""The requests of a channel wait for each other as long as the cluster answers, and no longer."""

import asyncio
from itertools import permutations

import pytest

from tests.machinery import probe
from tests.raft.node.simulated.networks import NETWORKS, Writer, impair, run, started
from totora import LogMismatch, RaftError
from totora.sim.env.clock import S

pytestmark = pytest.mark.slow


def paced(host):
    probe.runtime(host.running).pace_proposals()
    return host.running


@pytest.mark.parametrize("running", [2, 3])
@pytest.mark.parametrize("bytes_per_s", [60_000, 300_000])
@pytest.mark.parametrize("at", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("size_bytes", [1_000, 44_000])
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_backlog_of_several_timeouts_is_committed_in_order(transport, size_bytes, at, bytes_per_s, running):
    async def scenario(world):
        hosts = await started(world)
        for host in hosts[running:]:
            await host.stop()
        impair(world, bytes_per_s=bytes_per_s)
        writer = Writer(world, paced(hosts[at]), size_bytes)
        await writer.write(16 * bytes_per_s // size_bytes)
        assert writer.seconds[0] > 15
        assert [entry.value async for entry in writer.caller.entries()] == [b"first", *writer.written]

    run(scenario, transport, segment_bytes=1 << 20)


def test_window_grows_on_a_distant_link():
    async def scenario(world):
        impair(world, **NETWORKS["distant"])
        leader, *_ = await started(world)
        writer = Writer(world, paced(leader), 50_000)
        await writer.write(200)
        await writer.write()
        await writer.write(60)
        assert writer.seconds[0] < 1
        assert writer.seconds[2] < 0.15, "a small request does not shrink the window"

    run(scenario, "tcp", segment_bytes=1 << 20)


@pytest.mark.parametrize(("producers", "bytes_per_s"), [(1, 17_000), (3, 60_000)])
def test_producers_share_the_slowest_links(producers, bytes_per_s):
    async def scenario(world):
        hosts = await started(world)
        impair(world, bytes_per_s=bytes_per_s)
        await asyncio.gather(*(Writer(world, paced(host), 1_000).write(300) for host in hosts[-producers:]))

    run(scenario, "tcp")


@pytest.mark.parametrize(
    ("bytes_per_s", "size_bytes", "timeout_s"), [(30_000, 4_000, 5), (150_000, 8_000, 1)]
)
def test_producers_do_not_take_each_others_queues_for_the_distance(bytes_per_s, size_bytes, timeout_s):
    async def scenario(world):
        hosts = await started(world)
        impair(world, bytes_per_s=bytes_per_s)
        await asyncio.gather(*(Writer(world, paced(host), size_bytes).write(400) for host in hosts))

    run(scenario, "tcp", request_timeout_s=timeout_s, segment_bytes=1 << 24)


@pytest.mark.parametrize("meanwhile", ["pause", "small writes", "other leader"])
def test_outdated_window_is_not_used(meanwhile):
    async def scenario(world):
        leader, follower, _ = await started(world)
        writer = Writer(world, paced(leader), 10_000)
        await writer.write(100)
        if meanwhile == "other leader":
            await leader.running.transfer(follower.id)
        else:
            for _ in range(5):
                await writer.write(meanwhile == "small writes")
                await world.sleep(0.3)
        impair(world, bytes_per_s=50_000)
        await writer.write(100)

    run(scenario, "tcp", segment_bytes=1 << 20)


@pytest.mark.parametrize(("size_bytes", "count"), [(1_000, 20), (44_000, 1)])
@pytest.mark.parametrize("at", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize(("cause", "share"), [("distance", 0.36), ("distance", 0.6), ("disks", 0.48)])
def test_steady_sender_catches_up_after_commits_have_become_slower(cause, at, size_bytes, count, share):
    """Each commit then takes this share of the timeout with any window, so a smaller one cannot help."""

    async def scenario(world):
        hosts = await started(world)
        writer, writes = Writer(world, paced(hosts[at]), size_bytes), []
        for tick in range(200):
            if tick == 20 and cause == "distance":
                impair(world, delay_ns=(int(share * S / (4 if at else 2)),) * 2)
            elif tick == 20:
                for host in hosts:
                    host.writer.delay_ns = (
                        int(share * S / 2),
                    ) * 2  # An entry waits for the former write too.
            writes.append(world.task(writer.write(count)))
            await world.sleep(0.1)
        await asyncio.gather(*writes)
        assert max(writer.seconds[-20:]) < 1

    run(scenario, "tcp", request_timeout_s=1, segment_bytes=1 << 24)


def test_conditions_that_each_need_a_round_trip_are_all_answered():
    async def scenario(world):
        impair(world, **NETWORKS["distant"])
        node = paced((await started(world))[1])
        calls = [node.append([b""], prev_log_index=0, prev_log_term=0) for _ in range(80)]
        assert set(map(type, await asyncio.gather(*calls, return_exceptions=True))) == {LogMismatch}

    run(scenario, "tcp")


@pytest.mark.parametrize("lost_after_s", [0, 7])
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_whole_backlog_fails_within_a_timeout_after_the_quorum_is_lost(transport, lost_after_s):
    async def scenario(world):
        leader, *_ = await started(world)
        impair(world, bytes_per_s=100_000)
        calls = asyncio.gather(*map(paced(leader).propose, [bytes(10_000)] * 300), return_exceptions=True)
        await world.sleep(lost_after_s)
        world.isolate(leader.id)
        lost_ns = world.loop.now_ns
        assert isinstance((await calls)[-1], RaftError)
        assert 3 * S < world.loop.now_ns - lost_ns < 5.01 * S

    run(scenario, transport)


@pytest.mark.parametrize("outages_s", [[7], [16], [1.5] * 6], ids=["long", "longer", "repeated"])
@pytest.mark.parametrize("cut_off", ["all", "sender"])
@pytest.mark.parametrize("at", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_steady_sender_recovers_after_an_outage(transport, at, cut_off, outages_s):
    """The oldest requests then have less time left than a commit takes, and one of them fills the smallest window."""

    async def scenario(world):
        impair(world, delay_ns=(S // 10,) * 2)
        hosts = await started(world)
        node, calls = paced(hosts[at]), []
        links = [pair for pair in permutations(hosts, 2) if cut_off == "all" or hosts[at] in pair]

        async def send(seconds):
            for _ in range(int(10 * seconds)):
                calls.append(asyncio.gather(node.propose(bytes(17_000)), return_exceptions=True))
                await world.sleep(0.1)

        for outage_s in outages_s:
            await send(2)
            for one, other in links:
                world.network.cut(one.name, other.name)
            await send(outage_s)
            for one, other in links:
                world.network.heal(one.name, other.name)
        await send(8)
        outcomes = await asyncio.gather(*calls)
        assert not [each for (each,) in outcomes[-70:] if isinstance(each, RaftError)]

    run(scenario, transport, segment_bytes=1 << 24)


@pytest.mark.slow
@pytest.mark.parametrize(("pause_s", "small_writes"), [(2, 0), (2, 1), (400, 0)])
def test_later_burst_needs_two_syncs(pause_s, small_writes):
    async def scenario(world):
        hosts = await started(world)
        for host in hosts:
            host.writer.delay_ns = (S // 5,) * 2
        writer = Writer(world, paced(hosts[0]), 1_000)
        await writer.write(200)
        for count in small_writes, 200:
            await world.sleep(pause_s / 2 + 1)
            await writer.write(count)
        assert writer.seconds[-1] < 0.5

    run(scenario, "tcp", segment_bytes=1 << 24)


@pytest.mark.slow
@pytest.mark.parametrize(("producers", "bytes_per_s"), [(1, 17_000), (3, 60_000)])
def test_window_after_a_pause_suits_the_slowest_links(producers, bytes_per_s):
    async def scenario(world):
        writers = [Writer(world, paced(host), 1_000) for host in (await started(world))[-producers:]]
        await asyncio.gather(*(each.write(300) for each in writers))
        await world.sleep(2)
        impair(world, bytes_per_s=bytes_per_s)
        await asyncio.gather(*(each.write(300) for each in writers))

    run(scenario, "tcp", segment_bytes=1 << 24)
