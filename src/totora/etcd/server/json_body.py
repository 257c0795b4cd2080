"""`JsonBody`: converts responses to JSON only as fast as the client reads them."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator

from ...http.exchange import Exchange


class JsonBody:
    """Sends the JSON body of a response whose headers are sent, only as fast as the client reads it.

    chunk_bytes: a message up to this size is written at once.
    on_drained: called when the client has read enough to get more. Set this instead of `Exchange.on_drained`.
    """

    def __init__(self, exchange: Exchange, chunk_bytes: int) -> None:
        self._exchange, self._chunk_bytes = exchange, chunk_bytes
        self._queue: deque[tuple[Iterator[bytes], int]] = deque()
        self._is_ending = False
        self.on_drained: Callable[[], None] = lambda: None
        exchange.on_drained = self._drained

    def write(self, parts: Iterable[bytes], size_bytes: int) -> None:
        """Send the parts of a message, which are generated only when the client has room for them.

        size_bytes: the memory that their source occupies until then.
        """
        self._queue.append((_chunks(parts, self._chunk_bytes), size_bytes))
        self._exchange.charge_response(size_bytes)
        self._send()

    def end(self) -> None:
        """End the response after all parts."""
        self._is_ending = True
        self._send()

    def discard(self) -> None:
        """Drop all unsent parts, because the client has gone."""
        self._queue.clear()

    def _drained(self) -> None:
        self._send()
        self.on_drained()

    def _send(self) -> None:
        while self._queue and not self._exchange.is_full:
            if (chunk := next(self._queue[0][0], None)) is None:
                self._exchange.charge_response(-self._queue.popleft()[1])
            else:
                self._exchange.write(chunk)
        if self._is_ending and not self._queue:
            self._is_ending = False
            self._exchange.end()


def _chunks(parts: Iterable[bytes], chunk_bytes: int) -> Iterator[bytes]:
    chunk = bytearray()

    def take() -> bytes:
        data = bytes(chunk)
        chunk.clear()
        return data

    for part in parts:
        if len(chunk) >= chunk_bytes:
            yield take()
        chunk += part
    yield take()
