"""Between UDP nodes, long messages take a TCP stream if that works, and a follower limits what it forwards."""

import asyncio
import random
from contextlib import AsyncExitStack
from itertools import pairwise

import pytest
from msgspec.structs import replace

from tests.machinery import probe
from tests.machinery.sizes import sized
from tests.raft.links.udp.datagrams import KINDS, example
from tests.raft.node.simulated.networks import (
    NETWORKS,
    Writer,
    block_tcp,
    impair,
    record_datagrams,
    run,
    started,
)
from totora import Client
from totora.config import UDP_BATCH_BYTES_MAX, UDP_FORWARDED_BYTES_MAX
from totora.raft.core.messages import AppendRejected, Propose, ProposeRejected, RequestVote
from totora.raft.links import long_messages
from totora.raft.links.long_messages import PACKET_BYTES_MAX
from totora.raft.wire.frames import frame
from totora.raft.wire.handshake import encode_handshake
from totora.raft.wire.json_datagrams import DATAGRAM_BYTES_MAX, checksum_of, decode_datagram, encode_datagram
from totora.sim.env.clock import MS, S

pytestmark = pytest.mark.slow


def warnings_of(world):
    return [fields for _, _, event, fields in world.log if event == "peer_trouble"]


async def with_working_streams(world):
    hosts = await started(world)
    await hosts[1].running.propose(bytes(2_000))
    await world.sleep(0.1)
    return hosts


def record_streams(world):
    written = []
    world.network.tap = lambda _, data: written.append(data)
    return written


@pytest.mark.parametrize("size_bytes", [10, 1_000, 44_000])
def test_only_long_messages_take_the_stream(size_bytes):
    async def scenario(world):
        _, follower, _ = await with_working_streams(world)
        datagrams, streamed = record_datagrams(world), record_streams(world)
        await Writer(world, follower.running, size_bytes).write()
        await world.sleep(1)
        assert max(map(len, datagrams)) <= PACKET_BYTES_MAX
        assert len(streamed) == (0 if size_bytes == 10 else 3)
        assert not warnings_of(world)

    run(scenario)


def test_votes_and_heartbeats_stay_datagrams_with_a_long_envelope(monkeypatch):
    monkeypatch.setattr(long_messages, "PACKET_BYTES_MAX", 100)

    async def scenario(world):
        leader, *_ = await started(world)
        streamed = record_streams(world)
        leader.kill()
        await world.elected()
        await world.sleep(1)
        assert streamed
        assert not any(word in b"".join(streamed) for word in (b"Vote", b'"batches":[]', b"AppendAccepted"))

    run(scenario)


def test_entries_keep_their_order_and_are_streamed_once_on_a_slow_link():
    async def scenario(world):
        _, follower, _ = await with_working_streams(world)
        impair(world, bytes_per_s=40_000)
        datagrams, streamed = record_datagrams(world), record_streams(world)
        await asyncio.gather(follower.running.append([bytes(44_000)]), follower.running.append([b"short"]))
        assert max(map(len, datagrams)) <= PACKET_BYTES_MAX, "a slow stream has not stalled"
        messages = [decode_datagram(data).message() for data in datagrams]
        assert not any(isinstance(each, AppendRejected | ProposeRejected) for each in messages)
        assert sum(len(data) for data in streamed if b"AppendEntries" in data) < 2 * DATAGRAM_BYTES_MAX

    run(scenario)


@pytest.mark.parametrize("fault", ["rejected", "dropped", "stalled", "stalled later"])
def test_failing_tcp_is_logged_once_and_pauses_at_most_one_write(fault, monkeypatch):
    monkeypatch.setattr("totora.raft.links.tcp.WARN_EVERY_NS", 0)

    async def scenario(world):
        if fault in ("rejected", "dropped"):
            block_tcp(world, is_silent=fault == "dropped")
        leader, follower, _ = await (with_working_streams if fault == "stalled later" else started)(world)
        for host in world.hosts.values():
            world.network.stall_bulk(host.name)
        connect, attempts = world.network.connect, []

        def record(port, address, handler):
            if (port.host, address) == (follower.name, leader.address):
                attempts.append(world.loop.now_ns)
            connect(port, address, handler)

        world.network.connect = record
        writer = Writer(world, follower.running, 2_000)
        async with writer.writing():
            await world.until(lambda: len(attempts) == 4, within_s=120)
        assert sum(seconds > 0.1 for seconds in writer.seconds) == (fault == "stalled later")
        pauses = [later - earlier for earlier, later in pairwise(attempts)]
        assert all(later > earlier + S // 2 for earlier, later in pairwise(pauses))
        pair = follower.id, f"node {leader.id}"
        (why,) = (each["why"] for each in warnings_of(world) if (each["node"], each["peer"]) == pair)
        assert f"open TCP port {leader.address[1]} of {leader.name}" in why

    run(scenario)


@pytest.mark.parametrize("fault", ["blocked", "stalled", "reset", "killed", "cut off"])
def test_stream_is_used_again_after_a_fault(fault):
    async def scenario(world):
        connect = world.network.connect
        if fault == "blocked":
            block_tcp(world)
        leader, follower, _ = await with_working_streams(world)
        writer = Writer(world, leader.running, 2_000)
        async with writer.writing():
            resume = world.network.stall_bulk(follower.name) if fault == "stalled" else world.heal
            if fault == "reset":
                world.network.reset(leader.name, follower.name)
            elif fault == "killed":
                follower.kill()
            elif fault == "cut off":
                world.isolate(follower.id)
            await world.sleep(4)
            resume()
            world.network.connect = connect
            if not follower.up:
                await follower.start()
            await world.sleep(5)
        datagrams = record_datagrams(world)
        await writer.write()
        await world.until(lambda: follower.raft.commit_index == leader.raft.commit_index, within_s=1)
        assert max(map(len, datagrams)) <= PACKET_BYTES_MAX
        assert bool(warnings_of(world)) == (fault == "blocked")

    run(scenario)


def test_writes_succeed_if_only_tcp_is_throttled(monkeypatch):
    # A real stream delivers single packets. The simulator's larger parts would each take a second here.
    monkeypatch.setattr("totora.sim.env.network.SEGMENT_BYTES", 1_400)

    async def scenario(world):
        _, follower, _ = await with_working_streams(world)
        impair(world, bytes_per_s=16_000)
        world.network._send_packets = lambda *_: True
        for _ in range(5):
            await follower.running.propose(bytes(40_000))

    run(scenario)


def test_stalled_stream_holds_a_limited_number_of_messages(monkeypatch):
    monkeypatch.setattr(long_messages, "UNREAD_MAX", 5)

    async def scenario(world):
        leader, *followers = await started(world)
        for host in followers:
            world.network.stall_bulk(host.name)
        streamed, writer = record_streams(world), Writer(world, leader.running, 2_000)
        for _ in range(20):
            await writer.write()
        assert len(streamed) == 2 * 5

    run(scenario)


@pytest.mark.parametrize("network", ["clean", "distant", "narrow"])
@pytest.mark.parametrize("through", ["node", "client"])
def test_follower_limits_what_it_forwards_and_keeps_the_rate_of_the_leader(through, network):
    async def scenario(world):
        impair(world, **NETWORKS[network])
        leader, follower, _ = await with_working_streams(world)
        direct = Writer(world, leader.running, 40_000)
        await direct.write(64)
        runtime, forwarded, unanswered = probe.runtime(follower.running), set(), []
        send, first_index = runtime.send, leader.raft.commit_index

        def record(peer, message):
            if isinstance(message, Propose):
                forwarded.add(message.sequence)
                unanswered.append(len(forwarded) - (leader.raft.commit_index - first_index))
            return send(peer, message)

        runtime.send = record
        writer = Writer(world, follower.running, 40_000)
        async with AsyncExitStack() as stack:
            if through == "client":
                world.network.cut("client", leader.name)
                ports = world.client_ports(world.fork())
                client = Client(
                    {follower.id: follower.address},
                    entry_type=bytes,
                    settings=world.settings,
                    ports=lambda: ports,
                )
                writer.caller = await stack.enter_async_context(client)
            await writer.write(64)
        assert len(forwarded) == 64
        assert max(unanswered) * 40_000 < UDP_FORWARDED_BYTES_MAX + UDP_BATCH_BYTES_MAX
        # On a narrow link, proposals that the leader has read but not yet committed are repeated, which takes time.
        assert writer.seconds[0] < direct.seconds[0] * (1.5 if network == "narrow" else 1) + 0.3

    run(scenario, segment_bytes=1 << 20, request_timeout_s=20)


def test_distant_follower_writes_fast_if_near_nodes_form_the_majority():
    async def scenario(world):
        *near, far = await with_working_streams(world)
        for host in near:
            for ends in (host.name, far.name), (far.name, host.name):
                world.network.link(*ends).delay_ns = (150 * MS,) * 2
        await Writer(world, far.running, 40_000).write(300)

    run(scenario, segment_bytes=1 << 24)


class Dialler:
    """A stream from another host to the leader, in the name of a follower that has been killed."""

    def __init__(self, world, leader, hello):
        self.hello, self.is_closed = hello, False
        world.client_ports(world.fork()).network.connect(leader.address, self)

    def connected(self, stream):
        self.write = stream.write
        self.write(encode_handshake(self.hello))

    def received(self, data):
        pass

    def lost(self, error):
        self.is_closed = True


async def without_follower(world):
    """Kill a follower. Returns the leader, and the `Hello` with a token that each follower would send, that one's first."""
    datagrams = record_datagrams(world)
    leader, *followers = await started(world)
    envelopes = [decode_datagram(data).envelope for data in datagrams]
    tokens = {each.to: each.stream[0] for each in envelopes if each.sender == leader.id}
    hellos = [probe.links(host.running)._observer.local().hello("bulk", leader.id) for host in followers]
    followers[0].kill()
    return leader, *(replace(hello, start_id=tokens[hello.node_id]) for hello in hellos)


@pytest.mark.parametrize(
    "fault",
    [None, "no token", "token of another", "other sender", "other cluster", "too long", "blob", "replaced"],
)
def test_stream_admits_only_what_a_datagram_from_the_address_could_send(fault):
    async def scenario(world):
        leader, hello, other = await without_follower(world)
        token = {"no token": 0, "token of another": other.start_id}.get(fault, hello.start_id)
        stream = Dialler(world, leader, replace(hello, start_id=token))
        await world.sleep(0.01)
        if fault == "replaced":
            Dialler(world, leader, hello)
            await world.sleep(0.01)
        sender = {"other sender": other, "other cluster": replace(hello, cluster_id=bytes(16))}.get(
            fault, hello
        )
        data = encode_datagram(sender, True, RequestVote(99, sender.node_id, 99, 98, transfer=True))
        if fault == "too long":
            data = data.ljust(DATAGRAM_BYTES_MAX + 1)
        stream.write(frame(data, [b"x"] if fault == "blob" else []))
        await world.sleep(0.01)
        assert (leader.raft.current_term == 99) == (fault is None)
        assert stream.is_closed == (fault is not None)
        is_read = probe.links(leader.running)._members[hello.node_id].last_read == checksum_of(data)
        assert is_read == (fault is None)

    run(scenario)


@pytest.mark.parametrize(
    "damage", [None, "random bytes", "random frame", "bit of the frame", "bit of the text", "cut"]
)
def test_stream_delivers_exactly_the_intact_messages_however_it_is_split(damage):
    rng = random.Random(1)

    def flipped(data):
        at = rng.randrange(len(data))
        return data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]

    def damaged(text):
        (whole,) = frame(text)
        return {
            None: whole,
            "random bytes": rng.randbytes(rng.randrange(200)),
            "random frame": frame(rng.randbytes(rng.randrange(40)))[0],
            "bit of the frame": flipped(whole),
            "bit of the text": frame(flipped(text))[0],
            "cut": whole[: rng.randrange(len(whole))],
        }[damage]

    async def scenario(world):
        leader, hello, _ = await without_follower(world)
        await world.sleep(0.01)
        observer, arrived = probe.links(leader.running)._observer, []
        receive = observer.received
        observer.received = lambda id, each: (
            arrived.append(each) if id == hello.node_id else receive(id, each)
        )
        for _ in range(sized(small=20, large=300)):
            messages = [example(rng.choice(KINDS), rng.randrange(1, 100)) for _ in range(2)]
            first, second = (encode_datagram(hello, True, each) for each in messages)
            data = frame(first)[0] + damaged(second)
            stream = Dialler(world, leader, hello)
            await world.sleep(0.002)
            for start, stop in pairwise([0, *sorted(rng.sample(range(1, len(data)), 3)), len(data)]):
                stream.write([data[start:stop]])
            await world.sleep(0.002)
            assert arrived == (messages[:1] if damage else messages)
            arrived.clear()
        await leader.running.propose(b"last")

    run(scenario)
