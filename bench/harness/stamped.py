"""Ports of a node that note when it sends, receives and writes."""

import dataclasses
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, Literal, cast

from totora import Address
from totora.ports import Datagrams, File, Listener, Network, Ports, Stream, StreamHandler
from totora.raft.system.real import real_ports

__all__ = ["STAMPS", "What", "stamped_ports"]

type What = Literal["send", "receive", "write", "written"]

STAMPS: Final[deque[tuple[int, What]]] = deque(maxlen=100_000)
"""When something happened in this process (CLOCK_MONOTONIC, in nanoseconds)."""


def _stamp(what: What) -> None:
    STAMPS.append((time.monotonic_ns(), what))


class _Inner:
    """Passes everything on that the subclass does not define."""

    def __init__(self, inner: object) -> None:
        self._inner: Any = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)


class _Stream(_Inner):
    def write(self, parts: Sequence[bytes]) -> None:
        _stamp("send")
        self._inner.write(parts)


class _Handler(_Inner):
    def connected(self, stream: Stream) -> None:
        self._inner.connected(_Stream(stream))

    def received(self, data: bytes | memoryview) -> None:
        _stamp("receive")
        self._inner.received(data)


class _File(_Inner):
    def pwrite(self, parts: Sequence[bytes | memoryview], offset: int, *, sync: bool = False) -> None:
        if sync:
            _stamp("write")
        self._inner.pwrite(parts, offset, sync=sync)
        if sync:
            _stamp("written")


class _Disk(_Inner):
    def open(self, name: str, *, create: bool = False) -> File:
        return cast(File, _File(self._inner.open(name, create=create)))


class _Network:
    def __init__(self, inner: Network) -> None:
        self._inner = inner

    def listen(self, address: Address, accept: Callable[[], StreamHandler]) -> Awaitable[Listener]:
        return self._inner.listen(address, lambda: cast(StreamHandler, _Handler(accept())))

    def connect(self, address: Address, handler: StreamHandler) -> None:
        self._inner.connect(address, cast(StreamHandler, _Handler(handler)))

    def datagrams(self, address: Address, received: Callable[[Address, bytes], None]) -> Awaitable[Datagrams]:
        return self._inner.datagrams(address, received)


def stamped_ports(data_dir: str) -> Ports:
    """Return the real ports, which add to `STAMPS`."""
    ports = real_ports(data_dir, None)
    return dataclasses.replace(ports, network=_Network(ports.network), disk=cast(Any, _Disk(ports.disk)))
