"""A network for `Node` that sends its datagrams as Maelstrom messages, so that Maelstrom tests the same node as in production."""

import asyncio
from collections.abc import Callable

from totora.ports import Datagrams, Listener, StreamHandler
from totora.types import Address


class _Endpoint:
    """The local address of a node. It can send datagrams, but does not accept connections."""

    def __init__(self, address: Address, send: Callable[[Address, bytes], None]) -> None:
        self.address = address
        self._send = send

    def send(self, to: Address, data: bytes) -> None:
        self._send(to, data)

    def close(self) -> None:
        self._send = _discard


def _discard(to: Address, data: bytes) -> None:
    pass


class MaelstromNetwork:
    """Implements `ports.Network` for datagrams only. The host in an address is the name of a node in Maelstrom.

    send: called with the name of the receiver and a datagram, which may be lost.
    """

    def __init__(self, send: Callable[[str, bytes], None]) -> None:
        self._send = send
        self._received: Callable[[Address, bytes], None] = _discard

    async def listen(self, address: Address, accept: Callable[[], StreamHandler]) -> Listener:
        return _Endpoint(address, _discard)

    def connect(self, address: Address, handler: StreamHandler) -> None:
        """Refuse the stream for long messages, so that the node sends them as datagrams."""
        asyncio.get_running_loop().call_soon(handler.lost, ConnectionRefusedError())

    async def datagrams(self, address: Address, received: Callable[[Address, bytes], None]) -> Datagrams:
        self._received = received
        return _Endpoint(address, lambda to, data: self._send(to[0], data))

    def deliver(self, name: str, data: bytes) -> None:
        self._received(address_of(name), data)


def address_of(name: str) -> Address:
    return name, 1
