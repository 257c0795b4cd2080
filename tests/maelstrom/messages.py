"""The messages of Maelstrom's protocol for nodes, workload `lin-kv`. Each message is a JSON object on one line of a pipe.

    {"src": "c1", "dest": "n1", "body": {"type": "read", "msg_id": 1, "key": 7}}

The node and the harness use them. Keys and values can be any JSON. They are normalized to JSON text, so that equal values have
equal text.
"""

import asyncio
from collections.abc import Callable
from enum import IntEnum
from typing import Final

import msgspec

LINE_BYTES_MAX: Final = 1 << 20
"""The maximum length of a line. Longer lines are ignored."""


class Code(IntEnum):
    """Why a request failed."""

    TIMEOUT = 0
    NODE_NOT_FOUND = 1
    NOT_SUPPORTED = 10
    TEMPORARILY_UNAVAILABLE = 11
    MALFORMED_REQUEST = 12
    CRASH = 13
    ABORT = 14
    KEY_DOES_NOT_EXIST = 20
    KEY_ALREADY_EXISTS = 21
    PRECONDITION_FAILED = 22
    TXN_CONFLICT = 30


DEFINITE: Final = frozenset(Code) - {Code.TIMEOUT, Code.CRASH}
"""The codes after which the request certainly had no effect, and will have none. After other codes it may have an effect."""


class Packet(msgspec.Struct, frozen=True):
    """A Maelstrom message, with the names of its sender and its receiver."""

    src: str
    dest: str
    body: msgspec.Raw


class Init(msgspec.Struct, frozen=True, tag="init"):
    """The first message to a node: its own name, and the names of all nodes in its cluster."""

    msg_id: int
    node_id: str
    node_ids: tuple[str, ...]


class Read(msgspec.Struct, frozen=True, tag="read"):
    """Read the value of a key."""

    msg_id: int
    key: msgspec.Raw


class Write(msgspec.Struct, frozen=True, tag="write"):
    """Set the value of a key."""

    msg_id: int
    key: msgspec.Raw
    value: msgspec.Raw


class Cas(msgspec.Struct, frozen=True, tag="cas"):
    """Compare and set: change the value of a key from `old` to `new`."""

    msg_id: int
    key: msgspec.Raw
    old: msgspec.Raw = msgspec.field(name="from")
    new: msgspec.Raw = msgspec.field(name="to")
    create_if_not_exists: bool = False


class Datagram(msgspec.Struct, frozen=True, tag="totora"):
    """A message between nodes: a datagram of `raft.wire.json_datagrams`, as text because its checksum covers each character."""

    datagram: str


Request = Init | Read | Write | Cas | Datagram


class Reply(msgspec.Struct, frozen=True, omit_defaults=True):
    """The answer of a node. type: "error", or the type of the request with "_ok"."""

    type: str
    in_reply_to: int | None = None
    value: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET
    code: int | None = None
    text: str = ""


_ENCODER: Final = msgspec.json.Encoder()


def encode_packet(src: str, dest: str, body: object) -> bytes:
    """Encode a message as a line, including the newline."""
    fields = {"src": src, "dest": dest, "body": body}
    return _ENCODER.encode(fields) + b"\n"


def canonical_json(value: msgspec.Raw) -> str:
    """Normalize JSON, so that equal values have equal text. Raises MsgspecError or RecursionError for bad JSON."""
    return msgspec.json.encode(msgspec.json.decode(value), order="deterministic").decode()


class Lines(asyncio.Protocol):
    """Splits the data of a pipe into lines.

    received: called with each line, without the newline.
    ended: called once, after the last line.
    overlong: called in place of `received` for a line that is too long.
    """

    def __init__(
        self,
        received: Callable[[bytes], None],
        ended: Callable[[], None],
        overlong: Callable[[], None],
    ) -> None:
        self._received = received
        self._ended = ended
        self._overlong = overlong
        self._rest = b""
        self._skipping = False

    def data_received(self, data: bytes) -> None:
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            if self._skipping:
                self._skipping = False
            elif len(line) > LINE_BYTES_MAX:
                self._overlong()
            elif line.strip():
                self._received(line)
        if self._skipping:
            self._rest = b""
        elif len(self._rest) > LINE_BYTES_MAX:
            self._rest, self._skipping = b"", True
            self._overlong()

    def connection_lost(self, exc: Exception | None) -> None:
        self._ended()


class WriteEnd(asyncio.BaseProtocol):
    """The protocol for the writing end of a pipe. lost: called when the reading end was closed."""

    def __init__(self, lost: Callable[[], None]) -> None:
        self._lost = lost

    def connection_lost(self, exc: Exception | None) -> None:
        self._lost()
