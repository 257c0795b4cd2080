"""Whatever a connection does, its stream delivers a prefix of the data, or all of it, and holds little. Time is virtual."""

import asyncio
import random

import pytest

from tests.raft.links.own.connections import FAULTS, Pipe, pipes
from totora.raft.system.own_network import OwnNetwork
from totora.raft.system.own_stream import RECORD_BYTES_MAX, SILENT_TICKS_MAX, WINDOW_BYTES_MAX
from totora.sim.env.clock import VirtualLoop

ADDRESS = ("host", 1)


class Handler:
    def __init__(self):
        self.stream, self.data, self.ends = None, bytearray(), []

    def connected(self, stream):
        self.stream = stream

    def received(self, data):
        assert not self.ends
        self.data += data

    def lost(self, error):
        self.ends.append(error)


def play(scenario):
    async def main():
        await scenario()
        await asyncio.sleep(3)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    VirtualLoop(limit_ns=10**13).run(main())


async def joined(own, other):
    """The network, and the handlers of the dialled and the accepted end."""
    dialled, accepted = Handler(), Handler()
    network = OwnNetwork(lambda _: asyncio.sleep(0, own))
    await network.listen(ADDRESS, lambda: accepted)
    network.connect(ADDRESS, dialled)
    network.serve(other, "peer")
    await asyncio.sleep(0.1)
    return network, dialled, accepted


@pytest.mark.slow
@pytest.mark.parametrize("side", [0, 1], ids=["dialled", "accepted"])
@pytest.mark.parametrize("fault", FAULTS)
def test_both_ends_notice_a_fault_in_one_direction(fault, side):
    async def scenario():
        ends = pipes()
        _, *handlers = await joined(*ends)
        sender, receiver = handlers[side], handlers[1 - side]
        sender.stream.write([b"first"])
        await asyncio.sleep(0.1)
        ends[side].fault = fault
        for data in b"!", b"last":
            sender.stream.write([data])
            await asyncio.sleep(0.1)
        await asyncio.sleep(14)
        assert (len(sender.ends), len(receiver.ends), ends[0].closes) == (1, 1, 1)
        assert receiver.data == (b"first!" if fault == "repeats" else b"first")

    play(scenario)


def test_idle_stream_stays_open_also_after_a_pause_of_its_event_loop():
    async def scenario():
        network, dialled, accepted = await joined(*pipes())
        await asyncio.sleep(30)
        asyncio.get_running_loop().spend(60 * 10**9)
        await asyncio.sleep(30)
        assert dialled.ends == accepted.ends == []
        await network.finish()

    play(scenario)


class Slow(Pipe):
    """20 kB/s."""

    async def recv(self):
        data = await super().recv()
        await asyncio.sleep(len(data) / 20_000)
        return data


@pytest.mark.slow
def test_slow_connection_without_a_limit_gets_only_a_window_and_stays_open():
    async def scenario():
        own, other = pipes()
        network, dialled, accepted = await joined(own, Slow(other.incoming, other.outgoing))
        data = random.Random(1).randbytes(WINDOW_BYTES_MAX + (1 << 20))
        dialled.stream.write([data])
        await asyncio.sleep(0.5)
        assert dialled.stream.buffered_bytes == 1 << 20
        assert max(map(len, own.outgoing._queue)) == RECORD_BYTES_MAX
        await asyncio.sleep(300)
        assert (accepted.data == data, dialled.ends) == (True, [])
        await network.finish()

    play(scenario)


class Dividing(Pipe):
    async def send(self, data):
        while data:
            size = self.random.choice([1, 2, 22, 23, 24, 5_000, 100_000])
            await super().send(bytearray(data[:size]))
            data = data[size:]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_close_delivers_everything_however_it_is_divided(seed):
    async def scenario():
        rng, (own, other) = random.Random(seed), pipes()
        own = Dividing(own.incoming, own.outgoing)
        own.random = rng
        _, dialled, accepted = await joined(own, other)
        sizes = [0, 1, 50, RECORD_BYTES_MAX - 23, RECORD_BYTES_MAX, 300_000]
        parts = [rng.randbytes(rng.choice(sizes)) for _ in range(30)] + [bytes(2 * WINDOW_BYTES_MAX), b""]
        dialled.stream.write(parts)
        dialled.stream.close()
        dialled.stream.write([b"too late"])
        await asyncio.sleep(0.1)
        assert (accepted.data == b"".join(parts), accepted.ends) == (True, [None])

    play(scenario)


def drop(pieces):
    del pieces[2]


def swap(pieces):
    pieces[2], pieces[3] = pieces[3], pieces[2]


def repeat(pieces):
    pieces.insert(2, pieces[2])


@pytest.mark.parametrize("following_bytes", [0, 100_000])
@pytest.mark.parametrize("damage", [drop, swap, repeat])
def test_damage_within_a_record_ends_the_stream_and_is_not_delivered(damage, following_bytes):
    """Later records, even those without data, must not pass for the missing bytes."""

    async def send_in_pieces(data):
        pieces = [data[at : at + 1_000] for at in range(0, len(data), 1_000)]
        damage(pieces)
        for piece in pieces:
            own.outgoing.put_nowait(piece)
        del own.send

    async def scenario():
        _, dialled, accepted = await joined(own, other)
        own.send = send_in_pieces
        dialled.stream.write([random.Random(1).randbytes(10_000)])
        await asyncio.sleep(0.1)
        dialled.stream.write([bytes(following_bytes)])
        await asyncio.sleep(14)
        assert (len(dialled.ends), len(accepted.ends), len(accepted.data)) == (1, 1, 0)

    own, other = pipes()
    play(scenario)


def test_patient_stream_outlasts_a_silence_and_sends_little_meanwhile():
    async def scenario():
        own, other = pipes()
        network = OwnNetwork(lambda _: asyncio.sleep(0, own), is_patient=True)
        network.connect(ADDRESS, dialled := Handler())
        await asyncio.sleep(600)
        assert own.outgoing.qsize() <= SILENT_TICKS_MAX
        await network.listen(ADDRESS, lambda: accepted)
        network.serve(other, "peer")
        await asyncio.sleep(30)
        assert dialled.ends == accepted.ends == []
        await network.finish()

    accepted = Handler()
    play(scenario)


async def raises(error):
    raise error


@pytest.mark.parametrize(
    ("dial", "text"),
    [
        (lambda _: asyncio.Event().wait(), "TimeoutError"),
        (lambda _: raises(ConnectionRefusedError()), "ConnectionRefusedError"),
        (lambda _: raises(ValueError("HTTP 403\x1b[2J")), "cannot be dialled: ValueError: HTTP 403 [2J"),
        (lambda _: raises(asyncio.CancelledError()), "cannot be dialled: CancelledError"),
        (lambda _: pipes()[0], "`dial` must be asynchronous, but returned Pipe"),
        (lambda _: asyncio.sleep(0, (1, 2)), "tuple has no send()"),
        (lambda _: asyncio.sleep(0, pipes()[0]), "does not answer over the connection"),
    ],
)
def test_handler_learns_why_a_dial_has_failed(dial, text):
    async def scenario():
        OwnNetwork(dial).connect(ADDRESS, handler := Handler())
        await asyncio.sleep(7)
        (error,) = handler.ends
        assert text in f"{type(error).__name__}: {error}"

    play(scenario)


def test_finish_ends_dials_and_stalled_streams():
    async def scenario():
        own, other = pipes()
        network, dialled, accepted = await joined(own, other)
        own.fault = "stalls"
        dialled.stream.write([b"never sent"])
        waiting = OwnNetwork(lambda _: asyncio.Event().wait())
        waiting.connect(ADDRESS, early := Handler())
        await asyncio.sleep(0.1)
        waiting.connect(ADDRESS, late := Handler())
        began = asyncio.get_running_loop().time()
        await waiting.finish()
        assert asyncio.get_running_loop().time() - began < 0.1
        await network.finish()
        assert [len(each.ends) for each in (dialled, accepted, early, late)] == [1, 1, 1, 1]

    play(scenario)
