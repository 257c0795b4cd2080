"""Examples of each kind of datagram."""

import zlib
from typing import Any, Final, get_args

import msgspec

from totora.raft.core.batch import HEADER_BYTES, Batch, Kind, join_payloads
from totora.raft.core.configuration import Change, Wanted
from totora.raft.core.messages import Message, StateReport
from totora.raft.core.summary import Snapshot
from totora.types import Number

_OrNone = Number | None
KINDS: Final[tuple[type[Any], ...]] = get_args(Message)


def batch(size_bytes: int = 100, first_index: int = 1) -> Batch:
    """A batch of one entry, `size_bytes` in all."""
    entry = bytes(size_bytes - HEADER_BYTES - 4)
    return Batch.build(Kind.ENTRIES, 7, first_index, 1, join_payloads([entry]), session=5, sequence=1)


def example(kind: type[Any], number: int) -> Any:
    """A message of this kind; every number in it is `number`."""
    values: dict[str, Any] = {
        field.name: number for field in msgspec.structs.fields(kind) if field.type in (int, Number, _OrNone)
    }
    others = {
        "snapshot": Snapshot(number, number, number, b"\x00\xff"),
        "data": None if kind is StateReport else b"\x00\xffdata",
        "body": b"\x00\xffbody",
        "batches": (batch(), batch(first_index=2)),
        "reason": "overloaded",
        "appended": True,
        "transfer": True,
        "why": "so",
        "again": True,
        "change": Change((Wanted(number, "host", 1), Wanted(number)), (number,), number),
    }
    return kind(**values, **{name: others[name] for name in others if name in kind.__struct_fields__})


def with_checksum(text: str) -> bytes:
    """The datagram for `text`, a JSON object that lacks its first member."""
    rest = text.encode()[1:]
    return b'{"checksum":"%08x",' % zlib.crc32(rest) + rest
