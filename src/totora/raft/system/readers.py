"""`add_reader` and `remove_reader` for every event loop. The default loop of Windows does not have these methods."""

import asyncio
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Final

from .native_threads import start_thread


class _WaitingThread:
    """Waits until a socket is readable, lets the event loop call the callback, and then waits again.

    The event loop sends a byte over a pair of sockets after each call, and closes its end to stop the thread.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, sock: socket.socket, callback: Callable[[], None]
    ) -> None:
        self._loop: Final = loop
        self._socket: Final = sock
        self._callback: Final = callback
        self._context: Final = copy_context()
        self._is_stopped = False
        self._loop_end, self._thread_end = socket.socketpair()
        # The thread must be able to wait without a limit, even if the program has set a default timeout for sockets.
        self._thread_end.setblocking(True)
        self._join: Final = start_thread(self._run, "totora-select")

    def stop(self) -> None:
        """Stop the thread, and wait until it no longer uses the socket."""
        self._is_stopped = True
        self._loop_end.close()
        self._join()

    def _run(self) -> None:
        with self._thread_end:
            while self._wait_until_readable():
                try:
                    self._loop.call_soon_threadsafe(self._call, context=self._context)
                except RuntimeError:
                    # The event loop is closed, so nobody reads the socket any more.
                    return
                if not self._thread_end.recv(1):
                    return

    def _wait_until_readable(self) -> bool:
        """Wait until the socket is readable. Returns False if the thread was stopped instead."""
        readable, _, _ = select.select([self._socket, self._thread_end], [], [])
        return self._thread_end not in readable

    def _call(self) -> None:
        if self._is_stopped:
            return
        try:
            self._callback()
        finally:
            # Sending fails if the callback has removed this reader, which closes the socket pair.
            with suppress(OSError):
                self._loop_end.send(b"\0")


_threads: Final[dict[socket.socket, _WaitingThread]] = {}


def add_reader(loop: asyncio.AbstractEventLoop, sock: socket.socket, callback: Callable[[], None]) -> None:
    """Call the callback on the event loop whenever the socket is readable. The socket must not have a reader yet."""
    try:
        loop.add_reader(sock.fileno(), callback)
    except NotImplementedError:
        _threads[sock] = _WaitingThread(loop, sock, callback)


def remove_reader(loop: asyncio.AbstractEventLoop, sock: socket.socket) -> None:
    """Stop watching a socket, if it has a reader. Call this before the socket is closed."""
    stop_waiting_for(sock)
    with suppress(NotImplementedError):
        loop.remove_reader(sock.fileno())


def stop_waiting_for(sock: socket.socket) -> None:
    """Stop the thread that watches this socket, if there is one. This also works after the event loop is closed."""
    if (thread := _threads.pop(sock, None)) is not None:
        thread.stop()
