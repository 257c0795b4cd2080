"""Decodes a large transaction in steps, one operation at a time."""

from typing import Annotated, Final

from msgspec import field

from ...state.machine.steps import Steps
from ..wire.kv import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from ..wire.message import Message
from ..wire.protobuf import DEPTH_MAX, decode

WHOLE_BYTES_MAX: Final = 4_096
"""A transaction up to this size is decoded at once."""


class _Txn(Message):
    """A `TxnRequest` whose content is still encoded."""

    compare: Annotated[list[bytes], 1] = field(default_factory=list[bytes])
    success: Annotated[list[bytes], 2] = field(default_factory=list[bytes])
    failure: Annotated[list[bytes], 3] = field(default_factory=list[bytes])


class _Operation(Message):
    """A `RequestOp` whose transaction is still encoded. If that field occurs several times, the last counts."""

    request_range: Annotated[RangeRequest | None, 1] = None
    request_put: Annotated[PutRequest | None, 2] = None
    request_delete_range: Annotated[DeleteRangeRequest | None, 3] = None
    request_txn: Annotated[list[bytes], 4] = field(default_factory=list[bytes])


def decode_txn(data: bytes, depth: int = DEPTH_MAX) -> Steps[TxnRequest]:
    """Decode a `TxnRequest` in steps, so that a large one does not block the event loop."""
    if len(data) <= WHOLE_BYTES_MAX:
        yield 1 + len(data) // 16
        return decode(TxnRequest, data, depth)
    encoded, txn = decode(_Txn, data, depth), TxnRequest()
    for condition in encoded.compare:
        txn.compare.append(decode(Compare, condition, depth - 1))
        yield 1
    for operations, branch in (encoded.success, txn.success), (encoded.failure, txn.failure):
        for operation in operations:
            branch.append((yield from _decode_operation(operation, depth - 1)))
    return txn


def _decode_operation(data: bytes, depth: int) -> Steps[RequestOp]:
    operation, txn = decode(_Operation, data, depth), None
    yield 1
    for encoded in operation.request_txn:
        txn = yield from decode_txn(encoded, depth - 1)
    return RequestOp(operation.request_range, operation.request_put, operation.request_delete_range, txn)
