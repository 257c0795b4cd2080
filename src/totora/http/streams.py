"""`Stream` and `TlsStream`: the transport of a connection, without and with TLS.

The TLS of asyncio keeps a buffer of 256 KiB for each connection. This one needs about 30 KiB.
"""

import asyncio
import ssl
from contextlib import suppress
from typing import Final, Protocol, cast

from ..raft.system.sockets import tune
from ..raft.system.tls import common_name

RECORD_BYTES: Final = 16_384
"""Maximum amount of data in a TLS record."""

PART_BYTES: Final = 4 * RECORD_BYTES
"""How much data is encrypted or decrypted at once. OpenSSL keeps a buffer of that size."""


class Receiver(Protocol):
    """What a stream needs of its connection."""

    def opened(self) -> None: ...

    def received(self, data: bytes) -> None: ...

    def set_blocked(self, is_blocked: bool) -> None:
        """Note whether the client reads more slowly than data is written."""
        ...

    def failed(self, cause: str) -> None:
        """Report that the stream is closed because of an error of the client."""
        ...

    def lost(self) -> None: ...


class Stream(asyncio.BufferedProtocol):
    """Sends and receives data.

    peer: the common name in the certificate of the client, if it must have one.
    context: its TLS context, if it is encrypted.
    """

    peer = ""
    context: ssl.SSLContext | None = None

    def __init__(self, buffer: memoryview) -> None:
        """Create a stream that receives into `buffer`.

        All streams share it, so that idle ones need no memory for that.
        """
        self._buffer = buffer
        self._transport: asyncio.Transport
        self.receiver: Receiver

    # -- calls of the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        tune(transport.get_extra_info("socket"), idle_s=30, interval_s=10)
        self.receiver.opened()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.receiver.received(bytes(self._buffer[:nbytes]))

    def pause_writing(self) -> None:
        self.receiver.set_blocked(True)

    def resume_writing(self) -> None:
        self.receiver.set_blocked(False)

    def connection_lost(self, exc: Exception | None) -> None:
        self.receiver.lost()

    # -- calls of the connection

    @property
    def buffered_bytes(self) -> int:
        """How much was written, and waits for room in the socket."""
        return self._transport.get_write_buffer_size()

    def set_paused(self, is_paused: bool) -> None:
        """Stop or continue receiving."""
        if is_paused:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def write(self, data: bytes) -> None:
        self._transport.write(data)

    def end(self) -> None:
        """Tell the client that no more data follows. Data that it still sends is ignored.

        If the connection were closed in the meantime, the system would discard what the client has not read.
        """
        self._transport.write_eof()

    def close(self) -> None:
        """Close the connection when everything is sent."""
        self._transport.close()

    def abort(self) -> None:
        """Close the connection at once."""
        self._transport.abort()


class TlsStream(Stream):
    """Sends and receives encrypted data."""

    def __init__(self, buffer: memoryview, context: ssl.SSLContext) -> None:
        super().__init__(buffer)
        self.context = context
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._is_ready = self._is_ended = False

    def buffer_updated(self, nbytes: int) -> None:
        if self._is_ended:
            return
        parts: list[bytes] = []
        try:
            for at in range(0, nbytes, PART_BYTES):
                self._incoming.write(self._buffer[at : min(at + PART_BYTES, nbytes)])
                self._decrypt(parts)
        except ssl.SSLError as error:
            self.receiver.failed(f"TLS failed with {error.reason}")
            self._is_ended = True
        # All data is decrypted before the receiver is called, because the receive buffer is shared with other streams.
        if self._outgoing.pending:
            self._transport.write(self._outgoing.read())
        if parts:
            self.receiver.received(b"".join(parts))
        if self._is_ended:
            self._transport.close()

    def _decrypt(self, parts: list[bytes]) -> None:
        """Decrypt all complete records. Raises SSLError if the handshake fails or a record is invalid."""
        try:
            if not self._is_ready:
                self._tls.do_handshake()
                self._is_ready = True
                self.peer = _name_of_client(self._tls)
            while data := self._tls.read(RECORD_BYTES):
                parts.append(data)
            self._is_ended = True
        except ssl.SSLWantReadError:
            pass

    def write(self, data: bytes) -> None:
        if self._is_ended:
            # The TLS session has ended or failed, so the data cannot be encrypted.
            return
        parts: list[bytes] = []
        view = memoryview(data)
        for at in range(0, len(data), PART_BYTES):
            self._tls.write(view[at : at + PART_BYTES])
            parts.append(self._outgoing.read())
        self._transport.write(b"".join(parts))

    def end(self) -> None:
        self._send_close_notify()
        self._transport.write_eof()

    def close(self) -> None:
        self._send_close_notify()
        self._transport.close()

    def _send_close_notify(self) -> None:
        """Tell the client that no data is missing."""
        if self._is_ready and not self._is_ended:
            self._is_ended = True
            # `unwrap` writes the close_notify alert, and then raises an error because the client's own alert has not
            # arrived.
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._transport.write(self._outgoing.read())


def _name_of_client(tls: ssl.SSLObject) -> str:
    return common_name(tls.getpeercert()) if tls.context.verify_mode == ssl.CERT_REQUIRED else ""
