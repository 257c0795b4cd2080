"""How long the requests of a channel wait with and without a quorum, and how threads share its node.

The channels run in the simulator here, so all times are exact.
"""

import asyncio
import random
from collections import deque
from itertools import permutations
from types import SimpleNamespace

import pytest

from tests.raft.node.simulated.networks import impair, run, started
from totora import (
    AppendRequest,
    Err,
    NotAppended,
    Ok,
    OutcomeUnknown,
    Requests,
    Responses,
    Unavailable,
    append_request,
    index_range,
)
from totora.facade.channels import node as threads
from totora.raft.session import proposals
from totora.sim.env.clock import MS, S

TIMEOUT_S = 1


@pytest.fixture(autouse=True)
def no_real_clock(monkeypatch):
    """The simulator refuses the system's clock, which only the end of `with requests:` needs."""
    monkeypatch.setattr(threads, "time", SimpleNamespace(monotonic=lambda: 0.0))


class Channels:
    """The channels of a simulated node. answers: each request, its response, and the seconds between them."""

    def __init__(self, world, host):
        self._world = world
        pair = threads._Pair(host.running)
        pair._loop = world.loop
        pair.begin()
        self.requests, self._responses = Requests(pair), Responses(pair)
        self._sent, self.answers = deque(), []
        self._receiving = world.task(self._receive())

    def send(self, *requests):
        for request in requests:
            self.requests.send(request, 0)
            self._sent.append((request, self._world.loop.now_ns))

    async def _receive(self):
        async for response in self._responses:
            request, sent_ns = self._sent.popleft()
            self.answers.append((request, response, (self._world.loop.now_ns - sent_ns) / S))

    async def answered(self):
        await self._world.until(lambda: not self._sent, within_s=300)
        answers, self.answers = self.answers, []
        return answers


def simulate(scenario, transport="tcp"):
    run(scenario, transport, request_timeout_s=TIMEOUT_S, segment_bytes=1 << 22)


def cut(world, hosts):
    for one, other in permutations(hosts, 2):
        world.network.cut(one.name, other.name)


def heal(world, hosts):
    for one, other in permutations(hosts, 2):
        world.network.heal(one.name, other.name)


def any_request(chance, number):
    value = b"%d" % number
    return chance.choice(
        [
            append_request([value]),
            append_request([value, b"second"]),
            AppendRequest([value], 0, 0),
            append_request([number]),  # It has the wrong type, so the node refuses it without the cluster.
            index_range(1),
            index_range(1, 1),
            index_range(10**6, 10**6),
        ]
    )


def is_invalid(request):
    return isinstance(request, AppendRequest) and not isinstance(request.entries[0], bytes)


@pytest.mark.parametrize(("count", "pause_s"), [(300, 0), (200, 0.03), (30, 0.3), (12, 0.8)])
@pytest.mark.parametrize("at", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_each_request_of_an_outage_fails_after_about_one_timeout(transport, at, count, pause_s):
    async def scenario(world):
        hosts, chance = await started(world), random.Random(count + at)
        channels = Channels(world, hosts[at])
        cut(world, hosts)
        for number in range(count):
            channels.send(any_request(chance, number))
            await world.sleep(chance.uniform(0, 2 * pause_s))
        answers = await channels.answered()
        assert {type(response) for _, response, _ in answers} == {Err}
        waits_s = [wait_s for request, _, wait_s in answers if not is_invalid(request)]
        assert 0.5 * TIMEOUT_S <= min(waits_s) <= max(waits_s) <= 1.51 * TIMEOUT_S

        heal(world, hosts)
        await world.sleep(5)
        channels.send(index_range(1))
        ((_, log, _),) = await channels.answered()
        refused = {
            request.entries[0]
            for request, response, _ in answers
            if isinstance(request, AppendRequest) and isinstance(response.error, NotAppended)
        }
        assert not refused & {entry.value for entry in log.unwrap()}

    simulate(scenario, transport)


def test_refusal_gives_the_reason_of_the_outage():
    async def scenario(world):
        hosts = await started(world)
        cut(world, hosts)
        await world.sleep(5)
        channels = Channels(world, hosts[0])
        channels.send(index_range(1), append_request([b"a"]), index_range(1))
        first, *others = [response.error for _, response, _ in await channels.answered()]
        assert all(isinstance(error, Unavailable) and first.why in error.why for error in others)

    simulate(scenario)


@pytest.mark.parametrize("outage_s", [1.2, 3.3])
@pytest.mark.parametrize("at", [0, 1], ids=["leader", "follower"])
def test_sender_that_is_faster_than_a_round_trip_recovers(at, outage_s):
    """If each request got only the rest of its timeout, the oldest would always have less than a round trip."""

    async def scenario(world):
        impair(world, delay_ns=(20 * MS,) * 2)
        hosts = await started(world)
        channels = Channels(world, hosts[at])
        cut(world, hosts)
        for number in range(300):
            if number == round(outage_s / 0.03):
                heal(world, hosts)
            channels.send(append_request([b"a"]) if number % 2 else index_range(1, 1))
            await world.sleep(0.03)
        assert {type(response) for _, response, _ in (await channels.answered())[-60:]} == {Ok}

    simulate(scenario)


@pytest.mark.parametrize(
    "requests",
    [
        [append_request([b"a"]), index_range(1, 1)],
        [AppendRequest([b"a"], 0, 0), index_range(10**6, 10**6)],
        [append_request([0]), index_range(10**6, 10**6)],
    ],
    ids=["successes", "errors of the cluster", "invalid entries"],
)
@pytest.mark.parametrize("at", [0, 1], ids=["leader", "follower"])
def test_slow_cluster_refuses_nothing_even_after_an_outage(at, requests):
    async def scenario(world):
        hosts = await started(world)
        channels = Channels(world, hosts[at])
        cut(world, hosts)
        channels.send(index_range(1))
        await channels.answered()
        heal(world, hosts)
        impair(world, delay_ns=(150 * MS,) * 2)
        await world.sleep(10)
        channels.send(*requests * 15)
        answers = await channels.answered()
        assert answers[-1][2] > 3 * TIMEOUT_S
        errors = [response.error for _, response, _ in answers if isinstance(response, Err)]
        assert not [error for error in errors if isinstance(error, Unavailable | OutcomeUnknown)]

    simulate(scenario)


@pytest.mark.parametrize("method", ["propose", "append"])
def test_backlog_of_the_channel_extends_only_calls_without_a_timeout(method):
    async def scenario(world):
        leader, *_ = await started(world)
        impair(world, bytes_per_s=100_000)
        channels = Channels(world, leader)
        channels.send(*[append_request([bytes(10_000)])] * 50)
        await world.sleep(0.1)
        write, began_ns = getattr(channels.requests.node, method), world.loop.now_ns
        value = b"a" if method == "propose" else [b"a", b"b"]
        patient, hurried = write(value), write(value, timeout_s=0.3)
        with pytest.raises(Unavailable):
            await hurried
        assert world.loop.now_ns - began_ns < 0.31 * S
        await patient
        assert world.loop.now_ns - began_ns > 3 * TIMEOUT_S * S
        assert {type(response) for _, response, _ in await channels.answered()} == {Ok}

    simulate(scenario)


def test_node_has_room_beside_a_full_channel(monkeypatch):
    monkeypatch.setattr(proposals, "PENDING_PROPOSALS_MAX", 10)

    async def scenario(world):
        leader, *_ = await started(world)
        channels = Channels(world, leader)
        calls = [channels.requests.node.propose(b"thread") for _ in range(10)]
        channels.send(*[append_request([b"channel"])] * 10)
        await asyncio.gather(*calls)
        assert {type(response) for _, response, _ in await channels.answered()} == {Ok}

    simulate(scenario)


def test_reads_of_the_channel_do_not_extend_a_write_that_is_stuck():
    async def scenario(world):
        hosts = await started(world)
        channels = Channels(world, hosts[0])
        for host in hosts:
            host.writer.delay_ns = (3 * S,) * 2
        write = channels.requests.node.propose(b"a")
        for _ in range(11):
            channels.send(index_range(1, 1))
            await world.sleep(0.1)
        assert isinstance(write.exception(), OutcomeUnknown)
        assert {type(response) for _, response, _ in await channels.answered()} == {Ok}

    simulate(scenario)
