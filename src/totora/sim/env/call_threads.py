"""`VirtualCallThreads`: simulates the threads that run slow user code, so that a seed reproduces their timing."""

from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Final

from .clock import VirtualLoop, VirtualTimer
from .gate import Gate
from .sleepers import Sleepers

CHECK_NS: Final = 500_000_000
"""The interval at which the checks of `VirtualCallThreads.watch` run while a call blocks the event loop."""

PLACE: Final = "a simulated line"


class VirtualCallThreads:
    """Simulates the threads for slow user code (`ports.CallThreads`) in the process of one node.

    duration_ns: returns how long the next job takes. A job that outlasts the wait of the event loop does its work at
        the end of that time, when the state has changed most.
    sleepers: if given, it runs the jobs instead, and their commands choose their own durations.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        gate: Gate,
        duration_ns: Callable[[], int] = lambda: 0,
        sleepers: Sleepers | None = None,
    ) -> None:
        self._sleepers: Final = sleepers
        self._loop, self._gate, self._duration_ns = loop, gate, duration_ns
        self._checks: Final[dict[_Watch, Callable[[], None]]] = {}

    def new(self) -> _CallThread:
        return _CallThread(self._loop, self._gate, self._duration_ns, self._sleepers)

    def run_here(self, job: Callable[[], None]) -> None:
        copy_context().run(job)

    def watch(self, check: Callable[[Callable[[], str]], None]) -> _Watch:
        watch = _Watch(self._checks)
        self._checks[watch] = partial(check, lambda: PLACE)
        return watch

    def spend(self, duration_ns: int) -> None:
        """Let the current call block the event loop for this time.

        The checks of `watch` run only here, because at other times they could find no blocking call.
        """
        while duration_ns >= CHECK_NS:
            self._loop.spend(CHECK_NS)
            duration_ns -= CHECK_NS
            for check in list(self._checks.values()):
                check()
        self._loop.spend(duration_ns)

    def close(self) -> None:
        self._checks.clear()


class _Watch:
    def __init__(self, checks: dict[_Watch, Callable[[], None]]) -> None:
        self._checks: Final = checks

    def close(self) -> None:
        self._checks.pop(self, None)


class _CallThread:
    def __init__(
        self, loop: VirtualLoop, gate: Gate, duration_ns: Callable[[], int], sleepers: Sleepers | None
    ) -> None:
        self._sleepers: Final = sleepers
        self._loop, self._gate, self._duration_ns = loop, gate, duration_ns
        self._running: tuple[VirtualTimer, Callable[[], None]] | None = None
        self._is_closed = False

    def run(self, job: Callable[[], None], wait_ns: int, on_end: Callable[[], None]) -> bool:
        if self._sleepers is not None:
            return self._sleepers.run(job, self._gate, lambda: None if self._is_closed else on_end())
        if (duration_ns := self._duration_ns()) <= wait_ns:
            copy_context().run(job)
            return True
        self._end_after(duration_ns, job, on_end)
        return False

    def _end_after(self, duration_ns: int, job: Callable[[], None], on_end: Callable[[], None]) -> None:
        def end() -> None:
            # If the node was paused, the job may have been interrupted or closed since this timer fired.
            if self._running is not None and self._running[0] is timer:
                self._running = None
                copy_context().run(job)
                on_end()

        timer = self._loop.call_later_ns(duration_ns, partial(self._gate.enter, end))
        self._running = timer, on_end

    def call(self, job: Callable[[], None]) -> None:
        if not self._is_closed:
            copy_context().run(job)

    def interrupt(self) -> None:
        if self._running is not None:
            self._running[0].cancel()
            self._end_after(0, lambda: None, self._running[1])

    def place(self) -> str:
        return PLACE

    def close(self) -> None:
        if self._running is not None:
            self._running[0].cancel()
        self._running, self._is_closed = None, True
