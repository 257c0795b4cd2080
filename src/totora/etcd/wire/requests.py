"""Decodes requests. The server reads some of them before the store executes them, so small ones are cached."""

from functools import lru_cache
from typing import Final, cast

from .kv import RangeRequest, TxnRequest
from .message import Message
from .protobuf import decode

KEPT_MAX: Final = 128
KEPT_BYTES_MAX: Final = 4_096
"""The size up to which a request is cached in its decoded form, which can be 80 times as large."""

_READ_TWICE: Final = frozenset((RangeRequest, TxnRequest))


def decode_request[M: Message](kind: type[M], data: bytes) -> M:
    """Decode a request, or raise InvalidMessage if it is malformed.

    The result may be cached, so callers must not change it.
    """
    if kind in _READ_TWICE and len(data) <= KEPT_BYTES_MAX:
        return cast(M, _kept(kind, data))
    return decode(kind, data)


@lru_cache(maxsize=KEPT_MAX)
def _kept(kind: type[Message], data: bytes) -> Message:
    return decode(kind, data)
