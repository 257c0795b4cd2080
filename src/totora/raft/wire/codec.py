"""Encoding of messages: a small MessagePack header, followed by the unchanged bytes of the batches.

    header: one message of the union `WireMessage`, as a tagged array; each Batch in it is encoded as its size
    blob:   the batches, in the order of their sizes in the header

A batch is therefore encoded only once, and the time to decode a header does not depend on the size of the batches.
"""

from typing import Any, Final

import msgspec

from ...errors import ProtocolError
from ..core.batch import Batch
from ..core.messages import AppendEntries, Message
from .client import ClientMessage, RangesRead
from .frames import frame
from .texts import escaped

WireMessage = Message | ClientMessage

_EMPTY: Final = memoryview(b"")


def _batch_size(value: Any) -> int:
    if type(value) is Batch:
        return value.size_bytes
    raise NotImplementedError(f"{type(value).__name__} is no part of a message")


_ENCODER: Final = msgspec.msgpack.Encoder(enc_hook=_batch_size)


def encode(message: WireMessage) -> list[bytes]:
    """Encode a message as one frame, in parts to be sent one after the other. Batches are not copied."""
    try:
        header = _ENCODER.encode(message)
    # An error message may quote a user's text with lone surrogates, which UTF-8 cannot encode.
    except UnicodeEncodeError:
        header = _ENCODER.encode(escaped(message))
    if type(message) is AppendEntries or type(message) is RangesRead:
        return frame(header, [batch.data for batch in message.batches])
    return frame(header)


class Decoder:
    """Decodes the messages of one connection. Not thread-safe."""

    def __init__(self) -> None:
        self._decode = msgspec.msgpack.Decoder(WireMessage, dec_hook=self._take_batch).decode
        self._blob = _EMPTY
        self._offset = 0

    def decode(self, header: memoryview, blob: memoryview) -> WireMessage:
        """Decode a message and verify its batches. Raises ProtocolError if either is invalid."""
        self._blob, self._offset = blob, 0
        try:
            message = self._decode(header)
        except ProtocolError:
            raise
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise ProtocolError("message", str(error)) from error
        finally:
            # Drop the reference to the frame, which would otherwise stay in memory until the next message.
            self._blob = _EMPTY
        if blob and self._offset != len(blob):
            raise ProtocolError("message", f"{len(blob) - self._offset} bytes follow the last batch")
        return message

    def _take_batch(self, kind: type, size_bytes: Any) -> Batch:
        if kind is not Batch or type(size_bytes) is not int or size_bytes < 0:
            raise ProtocolError("message", "a batch is named by its size")
        start, blob = self._offset, self._blob
        end = start + size_bytes
        if end > len(blob):
            raise ProtocolError("message", "batches exceed the frame")
        self._offset = end
        return Batch.parse(bytes(blob[start:end]))
