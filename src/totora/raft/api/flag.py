"""`Flag`: something that happens once on a node, and for which any thread, greenlet or event loop can wait."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ...errors import ConfigurationError
from ..system.native_threads import SIGNAL_CHECK_S, new_signal
from ..system.running_loop import current_loop
from .futures import new_future, settle
from .portal import Portal


class Flag:
    """An event that is set once and never cleared, for which threads, greenlets and coroutines can wait.

    A `threading.Event` would not do, because it cannot wake a coroutine, or a greenlet of another thread.

    The flag has no lock, because a signal handler or the garbage collector may end a wait in a thread that would hold
    it. Whoever removes a callback from the dictionary calls it, so it is called once.

    portal: leads to the event loop of the node.
    """

    def __init__(self, portal: Portal) -> None:
        self._portal: Final = portal
        self._is_set = False
        self._callbacks: Final[dict[Callable[[], None], bool]] = {}

    def is_set(self) -> bool:
        """Whether the flag is set.

        Also true if the node no longer runs here, because then nothing would set the flag.
        """
        return self._is_set or self._portal.is_forked or self._portal.is_closed

    def set(self) -> None:
        """End all waits. Any thread may call this."""
        self._is_set = True
        for callback in self._callbacks.copy():
            self._call(callback)

    def add_callback(self, callback: Callable[[], None]) -> None:
        """Have the thread that sets the flag call `callback`, or call it now if the flag is set.

        The callback must not wait or raise an error.
        """
        self._callbacks[callback] = True
        if self.is_set():
            self._call(callback)

    def add_callback_on_loop(self, callback: Callable[[], None]) -> None:
        """Add a callback on behalf of a coroutine, which may run on another event loop than the node.

        In that case the caller's loop also polls the flag. Otherwise it would wait for ever if the node's loop were
        closed, because closing a loop calls no callbacks.
        """
        self.add_callback(callback)
        if not self._portal.is_here:
            self._poll(callback)

    def _poll(self, callback: Callable[[], None]) -> None:
        if self.is_set():
            self._call(callback)
        elif callback in self._callbacks:
            asyncio.get_running_loop().call_later(SIGNAL_CHECK_S, self._poll, callback)

    def remove_callback(self, callback: Callable[[], None]) -> None:
        self._callbacks.pop(callback, None)

    def _call(self, callback: Callable[[], None]) -> None:
        if self._callbacks.pop(callback, False):
            callback()

    def wait(self, timeout: float | None = None) -> bool:
        """Block this thread or greenlet for at most `timeout` seconds, and return whether the flag is set."""
        require_thread(self._portal)
        left_s = math.inf if timeout is None else timeout
        signal = new_signal()
        try:
            self.add_callback(signal.set)
            while left_s > 0 and not self.is_set():
                signal.wait_at_most(min(left_s, SIGNAL_CHECK_S))
                left_s -= SIGNAL_CHECK_S
        finally:
            self.remove_callback(signal.set)
        return self.is_set()

    async def wait_async(self) -> None:
        """Wait until the flag is set, on any event loop."""
        future: asyncio.Future[None] = new_future()
        loop = future.get_loop()

        def wake() -> None:
            if current_loop() is loop:
                settle(future, None)
            else:
                # A closed event loop raises RuntimeError. Its coroutine no longer waits then.
                with suppress(RuntimeError):
                    loop.call_soon_threadsafe(settle, future, None)

        try:
            self.add_callback_on_loop(wake)
            await future
        finally:
            self.remove_callback(wake)


def require_thread(portal: Portal) -> None:
    """Check that the caller may block.

    Raises ConfigurationError on the node's event loop, which would wait for itself.
    """
    if portal.is_here:
        raise ConfigurationError(
            "this is the thread of the event loop, which must not wait: use `async with` or `async for`"
        )
