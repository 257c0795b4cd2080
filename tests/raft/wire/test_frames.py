"""Frames on a byte stream: what is cut, what is refused at once, and that nothing is allocated on a stranger's word."""

import contextlib
import random
import struct
import tracemalloc
import zlib
from typing import Final

import msgspec
import pytest

from tests.machinery.sizes import sized
from tests.raft.wire.samples import HANDSHAKES, SAMPLES, any_value, bits_flipped, framed, receive
from totora.config import BATCH_BYTES_MAX
from totora.errors import ProtocolError
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.messages import AppendEntries
from totora.raft.wire import codec
from totora.raft.wire.codec import WireMessage
from totora.raft.wire.frames import FRAME_BYTES_MAX, HANDSHAKE_BYTES_MAX, FrameReader, frame
from totora.raft.wire.handshake import decode_answer, decode_hello, encode_handshake

FRAMES: Final = sized(small=2_000, large=5_000)
PREFIX: Final = struct.Struct("<III")


def frames_of(reader: FrameReader, data: bytes) -> list[tuple[bytes, bytes]]:
    return [(bytes(header), bytes(blob)) for header, blob in reader.feed(data)]


def refused(data: bytes, limit: int = FRAME_BYTES_MAX) -> str:
    with pytest.raises(ProtocolError) as raised:
        frames_of(FrameReader(limit), data)
    return str(raised.value)


# -- cutting ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("header", [b"", b"h", b"header" * 50])
@pytest.mark.parametrize("blob", [(), (b"",), (b"b",), (b"blob" * 50, b"", b"more")])
def test_frame_can_be_split_anywhere(header: bytes, blob: tuple[bytes, ...]) -> None:
    data = b"".join(frame(header, blob))
    expected = [(header, b"".join(blob))]
    for cut in range(len(data) + 1):
        reader = FrameReader(FRAME_BYTES_MAX)
        assert frames_of(reader, data[:cut]) + frames_of(reader, data[cut:]) == expected


def test_coalesced_frames_are_separated() -> None:
    """Three and a half frames in one piece, then the other half with a whole one behind it."""
    data = [b"".join(frame(b"header %d" % n, [b"blob" * n])) for n in range(5)]
    stream = b"".join(data)
    reader = FrameReader(FRAME_BYTES_MAX)
    cut = len(b"".join(data[:3])) + len(data[3]) // 2
    first = frames_of(reader, stream[:cut])
    assert [header for header, _ in first] == [b"header 0", b"header 1", b"header 2"]
    assert [header for header, _ in frames_of(reader, stream[cut:])] == [b"header 3", b"header 4"]


def test_limit_can_rise_within_one_chunk() -> None:
    """A peer may send at once what it says behind its Hello: the handshake's limit does not hold for that."""
    small, large = b"".join(frame(b"hello")), b"".join(frame(b"message", [bytes(4_096)]))
    reader = FrameReader(HANDSHAKE_BYTES_MAX)
    arrived = []
    for header, blob in reader.feed(small + large):
        arrived.append((bytes(header), len(blob)))
        reader.limit = FRAME_BYTES_MAX
    assert arrived == [(b"hello", 0), (b"message", 4_096)]


@pytest.mark.slow
def test_largest_message_fits_into_a_frame() -> None:
    """A batch at its limit, with room for another: what an answer to a range may hold."""
    body = join_payloads([bytes(BATCH_BYTES_MAX - 128)])
    batch = Batch.build(Kind.ENTRIES, 1, 1, 1, body)
    second = Batch.build(Kind.ENTRIES, 1, 2, 1, body)
    message = AppendEntries(1, 1, 0, 0, 0, 0, (batch, second))
    assert receive(framed(message)) == [message]


# -- lengths that lie ------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("limit", [HANDSHAKE_BYTES_MAX, FRAME_BYTES_MAX])
@pytest.mark.parametrize("length", [0xFFFF_FFFF, 0x8000_0000, FRAME_BYTES_MAX + 1])
@pytest.mark.parametrize("header_length", [0, 1, 0xFFFF_FFFF])
def test_oversize_frame_is_refused_at_its_length(length: int, header_length: int, limit: int) -> None:
    """Before another byte arrives, and with nothing allocated for it."""
    prefix = PREFIX.pack(length, header_length, 0)
    reader = FrameReader(limit)
    tracemalloc.start()
    try:
        with pytest.raises(ProtocolError, match="exceeds the limit"):
            frames_of(reader, prefix)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 64 << 10


def test_oversize_frame_is_refused_when_its_length_comes_in_pieces() -> None:
    reader = FrameReader(FRAME_BYTES_MAX)
    prefix = PREFIX.pack(0xFFFF_FFFF, 1, 0)
    for at in range(len(prefix) - 1):
        assert frames_of(reader, prefix[at : at + 1]) == []
    with pytest.raises(ProtocolError, match="exceeds the limit"):
        frames_of(reader, prefix[-1:])


@pytest.mark.parametrize("limit", [0, 5, HANDSHAKE_BYTES_MAX])
def test_limit_itself_is_allowed(limit: int) -> None:
    assert frames_of(FrameReader(limit), b"".join(frame(bytes(limit)))) == [(bytes(limit), b"")]
    assert "exceeds the limit" in refused(b"".join(frame(bytes(limit + 1))), limit)
    assert "exceeds the limit" in refused(b"".join(frame(bytes(limit), [b"x"])), limit)


@pytest.mark.parametrize(
    "line", [b"GET /raft/stream/message/1 HTTP/1.1", b"POST /raft HTTP/1.1", b"HTTP/1.1 400 Bad Request"]
)
def test_http_is_named(line: bytes) -> None:
    assert "this is HTTP, as from a member of etcd" in refused(line, HANDSHAKE_BYTES_MAX)


def test_header_longer_than_its_frame_is_refused() -> None:
    assert "header of 11 bytes in a frame of 10" in refused(PREFIX.pack(10, 11, 0))
    assert "header of 4,294,967,295 bytes" in refused(PREFIX.pack(0, 0xFFFF_FFFF, 0))


def test_partial_frame_uses_only_received_bytes() -> None:
    """A stranger announces all that is allowed and sends nearly nothing."""
    reader = FrameReader(FRAME_BYTES_MAX)
    tracemalloc.start()
    try:
        frames_of(reader, PREFIX.pack(FRAME_BYTES_MAX, FRAME_BYTES_MAX, 0) + b"x")
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 64 << 10


def test_wrong_checksum_is_refused() -> None:
    header = b"header"
    for checksum in (0, zlib.crc32(header) ^ 1, zlib.crc32(b"Header")):
        assert "checksum" in refused(PREFIX.pack(len(header), len(header), checksum) + header)


def test_truncated_frame_is_not_delivered() -> None:
    """A stream that breaks within a frame delivers nothing of it."""
    data = framed(SAMPLES[2])
    for end in range(len(data)):
        assert receive(data[:end]) == []


# -- chance ----------------------------------------------------------------------------------------


def decodes_or_is_refused(data: bytes) -> list[WireMessage]:
    """What arrives; and if anything does, it is a message that could be sent."""
    try:
        arrived = receive(data)
    except ProtocolError:
        return []
    for message in arrived:
        # Compared as bytes, for a number that is none differs from itself.
        again = framed(message)
        assert [framed(same) for same in receive(again)] == [again]
    return arrived


def greets_or_is_refused(header: bytes) -> None:
    for decode in (decode_hello, decode_answer):
        try:
            decode(memoryview(header))
        except ProtocolError:
            continue


def test_fuzz_bytes() -> None:
    rng = random.Random(1)
    for _ in range(FRAMES):
        assert decodes_or_is_refused(rng.randbytes(rng.randrange(200))) == []


@pytest.mark.slow
def test_fuzz_frames() -> None:
    """Sound lengths and checksums around random bytes: they get as far as the decoder."""
    rng = random.Random(2)
    for _ in range(FRAMES):
        header = rng.randbytes(rng.randrange(1, 40))
        decodes_or_is_refused(b"".join(frame(header, [rng.randbytes(rng.randrange(80))])))
        greets_or_is_refused(header)


@pytest.mark.slow
def test_fuzz_values() -> None:
    """Sound MessagePack with a tag that is known, in which anything may stand anywhere."""
    rng = random.Random(3)
    tags = [*range(1, 6), *range(16, 26), *range(32, 38), 64, 65, 66]
    arrived = 0
    for _ in range(FRAMES):
        fields = [any_value(rng) for _ in range(rng.randrange(14))]
        header = msgspec.msgpack.encode([rng.choice(tags), *fields])
        arrived += len(decodes_or_is_refused(b"".join(frame(header))))
        greets_or_is_refused(header)
    assert arrived > FRAMES // 1_000, "some of it is sound: else this test tries nothing"


@pytest.mark.slow
def test_fuzz_bit_flips_with_valid_checksum() -> None:
    """Valid messages with some bits flipped, but for the checksum of the header, which fits."""
    rng = random.Random(4)
    arrived = 0
    for _ in range(FRAMES):
        header, *batches = codec.encode(rng.choice(SAMPLES))
        header = header[PREFIX.size :]
        flipped = bits_flipped(header, (rng.randrange(8 * len(header)) for _ in range(rng.randrange(1, 4))))
        arrived += len(decodes_or_is_refused(b"".join(frame(flipped, batches))))
        greeting = b"".join(encode_handshake(rng.choice(HANDSHAKES)))[PREFIX.size :]
        greets_or_is_refused(bits_flipped(greeting, [rng.randrange(8 * len(greeting))]))
    assert arrived > FRAMES // 10, "a flipped bit in a number is another number"


@pytest.mark.slow
@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: type(sample).__name__)
def test_frame_with_a_flipped_bit_is_never_delivered(sample: WireMessage) -> None:
    """Every single bit of a frame: it is refused, or the reader waits for more than will come."""
    data = framed(sample)
    for bit in range(8 * len(data)):
        assert decodes_or_is_refused(bits_flipped(data, [bit])) == []


@pytest.mark.slow
def test_frames_with_flipped_bits_are_never_delivered() -> None:
    """Some bits anywhere, several frames: at most those before the first flipped bit arrive."""
    rng = random.Random(5)
    for _ in range(FRAMES // 2):
        messages = [rng.choice(SAMPLES) for _ in range(3)]
        data = b"".join(map(framed, messages))
        bits = sorted({rng.randrange(8 * len(data)) for _ in range(rng.randrange(1, 8))})
        damaged = bits_flipped(data, bits)
        intact, end = 0, 0
        for message in messages:
            end += len(framed(message))
            intact += end <= bits[0] // 8
        reader = FrameReader(FRAME_BYTES_MAX)
        arrived: list[WireMessage] = []
        with contextlib.suppress(ProtocolError):
            for header, blob in reader.feed(damaged):
                arrived.append(codec.Decoder().decode(header, blob))
        assert arrived == messages[:intact]
