"""`UdpSocket`: sends and receives the UDP datagrams of a node, for the module `network`."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable
from typing import Final

from ...types import Address, format_address
from .dialling import task_of
from .log_messages import log_event
from .readers import add_reader, remove_reader
from .resolving import is_name, look_up

LOOK_UP_EVERY_S: Final = 5.0


class UdpSocket:
    """A UDP socket that is read until it is empty, so that a burst does not overflow it.

    Names are resolved in other threads, and again from time to time. Datagrams that are sent before that are lost. Datagrams from
    an address of a name have that name as their sender.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sock: socket.socket,
        address: Address,
        received: Callable[[Address, bytes], None],
    ) -> None:
        self._loop = loop
        self._sock = sock
        self._received = received
        self.address = address
        self._closed = False
        self._found: dict[Address, Address] = {}
        self._named: dict[Address, Address] = {}
        self._look_up_at: dict[Address, float] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        add_reader(loop, sock, self._readable)

    def _readable(self) -> None:
        for _ in range(256):
            try:
                data, source = self._sock.recvfrom(65_536)
            except (BlockingIOError, InterruptedError):
                return
            except OSError:
                continue  # The error concerns an earlier datagram that the other host has refused.
            address = (source[0], source[1])
            try:
                self._received(self._named.get(address, address), data)
            except Exception as error:  # An error loses only this datagram.
                peer = format_address(address)
                log_event(logging.ERROR, "datagram_failed", {"peer": peer}, error=error)
            if self._closed:
                return

    def send(self, to: Address, data: bytes) -> None:
        if self._closed:
            return
        address: Address | None = to
        if is_name(to[0]):
            self._look_up(to)
            address = self._found.get(to)
        if address is not None:
            with contextlib.suppress(OSError):  # Datagrams may be lost anyway, so their senders retry.
                self._sock.sendto(data, address)

    def _look_up(self, name: Address) -> None:
        now = self._loop.time()
        if now >= self._look_up_at.get(name, now):
            self._look_up_at[name] = now + LOOK_UP_EVERY_S
            task = task_of(self._find(name))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _find(self, name: Address) -> None:
        family = self._sock.family
        try:
            found = await look_up(name, socket.SOCK_DGRAM, family=family)
        except (OSError, RuntimeError):
            # RuntimeError means that no thread for the lookup can be started, because the process is exiting.
            return  # The host may be about to start. Until then, its last known address is used.
        host, port = found[0][4][:2]
        self._found[name] = (str(host), int(port))
        self._named = {address: name for name, address in self._found.items()}

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            for task in self._tasks:
                task.cancel()
            remove_reader(self._loop, self._sock)
            self._sock.close()
