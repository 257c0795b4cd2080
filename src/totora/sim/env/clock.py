"""An event loop in virtual time, and the `Clock` of a node on this loop.

Time is an integer number of nanoseconds. It jumps ahead when no callback is ready, so idle time costs nothing. There are no
files and no threads. If the program would hang in real time, the loop raises an error: `Deadlock` if tasks wait and nothing is
scheduled, and `Endless` if the run does not end.
"""

import asyncio
import contextlib
import gc
import heapq
import inspect
import sys
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context
from typing import Any, Final, NoReturn

from ...raft.system.running_loop import current_loop
from .gate import ARRIVAL, TIMER, Gate

S: Final = 1_000_000_000
MS: Final = 1_000_000

ITERATIONS_MAX: Final = 1_000_000
"""The maximum number of loop iterations at one virtual time. After it, the run fails with `Endless`."""

SHUTDOWN_NS: Final = 60_000_000_000
"""The maximum virtual time for remaining tasks to end after a run."""

CLOCK_ERROR: Final = 1.2
"""The factor by which checks widen durations, because a node's clock may be 10 % fast or slow (fault `drift`)."""

EPOCH_NS: Final = 1_700_000_000_000_000_000


class Deadlock(AssertionError):
    """Tasks wait, but nothing is scheduled that could wake them."""


class Endless(AssertionError):
    """The run exceeded its limit of virtual time, or time did not advance for a million loop iterations."""


class VirtualTimer:
    """A timer that implements `ports.Timer`."""

    __slots__ = ("_callback",)

    def __init__(self, callback: Callable[[], object]) -> None:
        self._callback: Callable[[], object] | None = callback

    def cancel(self) -> None:
        self._callback = None

    @property
    def cancelled(self) -> bool:
        return self._callback is None

    def fire(self) -> None:
        callback, self._callback = self._callback, None
        if callback is not None:
            callback()


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop in virtual time. Call `run` only once. The first exception that a callback raises ends the run.

    limit_ns: the maximum of `now_ns`. The run fails with `Endless` after it. None: no limit.
    events: the number of callbacks that ran.
    is_run_once: whether the leader alone executes the current code. A host with replicated objects sets this function.
    """

    sql_steps_max = 200_000_000
    """The number of SQLite instructions after which the SQL of one call is interrupted.

    A time limit would not work, because no simulated time passes during SQL.
    """

    # BaseEventLoop stores ready callbacks in `_ready` and runs them in `_run_once`.
    _ready: Any
    _stopping: bool

    def __init__(self, *, limit_ns: int | None = None) -> None:
        super().__init__()
        if not (hasattr(super(), "_run_once") and hasattr(self, "_ready") and hasattr(self, "_stopping")):
            super().close()
            raise RuntimeError(
                f"the simulator does not work with the event loop of Python {sys.version.split()[0]}: "
                "upgrade totora, or use an earlier Python"
            )
        self.now_ns = 0
        self.events = 0
        self.limit_ns = limit_ns
        self.is_run_once: Callable[[], bool] = lambda: False
        self._heap: list[tuple[int, int, int, VirtualTimer]] = []
        self._order = 0
        self._iterations = 0
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._task_number = 0
        self._failure: BaseException | None = None
        self._is_over = False
        self.set_exception_handler(_fail)

    # -- time

    def time(self) -> float:
        return self.now_ns / 1e9

    @property
    def is_idle(self) -> bool:
        """Whether no callback of `call_soon` waits."""
        return not self._ready

    def spend(self, duration_ns: int) -> None:
        """Let the current callback take this time. All others wait, as if all hosts shared one processor."""
        self.now_ns += duration_ns

    def call_at_ns(
        self, when_ns: int, callback: Callable[[], object], priority: int = ARRIVAL
    ) -> VirtualTimer:
        """Call `callback` at `when_ns`. Callbacks with equal times and priorities run in the order in which they were added."""
        timer = VirtualTimer(callback)
        self._order += 1
        heapq.heappush(self._heap, (max(when_ns, self.now_ns), priority, self._order, timer))
        return timer

    def call_later_ns(self, delay_ns: int, callback: Callable[[], object]) -> VirtualTimer:
        return self.call_at_ns(self.now_ns + delay_ns, callback)

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self._call_at_ns(self.now_ns + round(delay * 1e9), callback, args, context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self._call_at_ns(round(when * 1e9), callback, args, context)

    def _call_at_ns(
        self, when_ns: int, callback: Callable[..., object], args: tuple[Any, ...], context: Context | None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when_ns / 1e9, callback, args, self, context)

        def due() -> None:
            if not handle.cancelled():
                handle._run()

        self.call_at_ns(when_ns, due, TIMER)
        return handle

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing. The timer stays in the heap until it is due, and is ignored then."""

    # -- one iteration

    def abort(self, error: BaseException) -> None:
        """End the run with this error before the next callback. Only the first error counts."""
        if self._failure is None and not self._is_over:
            self._failure = error

    def _drop_ready(self) -> None:
        """Drop the callbacks that are ready, and forget the tasks that they would have continued.

        Not even a cancellation ends such a task. `shut_down` would wait for it in vain, while the nodes go on running.
        """
        for handle in self._ready:
            owner = getattr(getattr(handle, "_callback", None), "__self__", None)
            if isinstance(owner, asyncio.Task):
                self._tasks.pop(owner, None)
                coroutine = owner.get_coro()
                if (
                    inspect.iscoroutine(coroutine)
                    and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED
                ):
                    # Close a coroutine that never started. Otherwise a later test gets the warning that it was never
                    # awaited.
                    coroutine.close()
        self._ready.clear()

    def _run_once(self) -> None:
        if self._failure is not None:
            self._drop_ready()
            failure, self._failure = self._failure, None
            raise failure
        if not self._ready and not self._stopping:
            self._advance()
        self._iterations += 1
        if self._iterations > ITERATIONS_MAX:
            raise Endless(
                f"the time does not advance at {self.now_ns:,} ns: a callback schedules itself without end"
            )
        due: list[VirtualTimer] = []
        while self._heap and self._heap[0][0] <= self.now_ns:
            timer = heapq.heappop(self._heap)[3]
            if not timer.cancelled:
                due.append(timer)
        self.events += len(self._ready) + len(due)
        for _ in range(len(self._ready)):
            handle: asyncio.Handle = self._ready.popleft()
            if not handle.cancelled():
                handle._run()
                if self._failure is not None:
                    return
        # Timers run without an asyncio.Handle, because most events are timers, and creating a handle often takes longer
        # than the callback itself.
        for timer in due:
            try:
                timer.fire()
            except SystemExit, KeyboardInterrupt:
                raise
            except BaseException as error:
                self.call_exception_handler({"message": "a timer failed", "exception": error})
            if self._failure is not None:
                return

    def _advance(self) -> None:
        while self._heap and self._heap[0][3].cancelled:
            heapq.heappop(self._heap)
        if not self._heap:
            raise Deadlock(f"nothing is scheduled at {self.now_ns:,} ns, but these wait: {self._waiting()}")
        when_ns = self._heap[0][0]
        if self.limit_ns is not None and when_ns > self.limit_ns:
            raise Endless(f"not done after {self.limit_ns / 1e9:,.3f} virtual s; waiting: {self._waiting()}")
        if when_ns > self.now_ns:
            self.now_ns, self._iterations = when_ns, 0

    def _waiting(self) -> str:
        waiting: list[str] = []
        for task in self._tasks:
            frames = task.get_stack(limit=1)
            where = f" at {frames[-1].f_code.co_qualname}:{frames[-1].f_lineno}" if frames else ""
            waiting.append(f"{task.get_name()}{where}")
        return ", ".join(waiting) or "no task of this loop"

    # -- tasks, in the order of their creation, with names that do not depend on other loops

    def create_task(self, coro: Any, *, name: object = None, **options: Any) -> asyncio.Task[Any]:
        self._task_number += 1
        if name is None:
            name = f"{self._task_number}-{getattr(coro, '__qualname__', type(coro).__name__)}"
        task: asyncio.Task[Any] = super().create_task(coro, name=str(name), **options)
        self._tasks[task] = None
        if (gate := Gate.inside()) is not None:
            gate.adopt(task)
        task.add_done_callback(lambda ended: self._tasks.pop(ended, None))
        return task

    def run[T](self, main: Coroutine[Any, Any, T]) -> T:
        """Run `main` to its end, cancel all remaining tasks, and close the loop. Raises the first exception of a callback."""
        try:
            return self.play(main)
        finally:
            self.shut_down()

    def play[T](self, part: Coroutine[Any, Any, T]) -> T:
        """Run `part` to its end, and stop the time there. More parts can follow. Raises the first exception of a callback."""
        with _detach_outer_loop():
            result = self.run_until_complete(part)
        if self._failure is not None:
            raise self._failure
        return result

    def shut_down(self) -> None:
        """Cancel all remaining tasks, wait until they end, and close the loop."""
        self._failure, self._iterations, self._is_over = None, 0, True
        self.limit_ns = self.now_ns + SHUTDOWN_NS
        # Ignore errors of the cancelled tasks: only the outcome of the run counts.
        self.set_exception_handler(lambda loop, context: None)
        left = list(self._tasks)
        for task in left:
            type(task).cancel(task)  # As in `Gate.crash`, a clean stop gets no further time.
        try:
            with _detach_outer_loop(), contextlib.suppress(Endless, Deadlock):
                if left:
                    self.run_until_complete(asyncio.gather(*left, return_exceptions=True))
                self.run_until_complete(self.shutdown_asyncgens())
        finally:
            self.close()

    def close(self) -> None:
        self._heap.clear()
        super().close()

    def collect_garbage(self) -> None:
        """Run the garbage collector now.

        totora calls this before a decision that depends on whether an object was collected, so that every run with the
        same seed decides alike.
        """
        gc.collect()

    # -- not available in virtual time

    def call_soon_threadsafe(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        return self.call_soon(callback, *args, context=context)

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Any, *args: Any
    ) -> NoReturn:
        raise RuntimeError("there are no threads in the virtual world: use the Worker port")

    def _process_events(self, event_list: object) -> None: ...

    def _write_to_self(self) -> None: ...


@contextlib.contextmanager
def _detach_outer_loop() -> Generator[None]:
    """Detach an event loop that already runs in this thread, such as that of a notebook, until the block ends."""
    outer = current_loop()
    if outer is None:
        yield
        return
    task = asyncio.current_task(outer)
    if task is not None:
        asyncio._leave_task(outer, task)
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(outer)
        if task is not None:
            asyncio._enter_task(outer, task)


def _fail(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    assert isinstance(loop, VirtualLoop)
    error = context.get("exception")
    loop.abort(error if error is not None else AssertionError(context.get("message")))


class VirtualClock:
    """The clock of a node's process, from one start to its end. It implements `ports.Clock`.

    offset_ns: the difference between its monotonic clock and the loop's time.
    drift_ppm: how many microseconds per second it runs too fast.
    wall_offset_ns: the difference between its wall clock and its monotonic clock. A change of it simulates a jump of the wall
        clock.
    """

    def __init__(
        self, loop: VirtualLoop, gate: Gate | None = None, *, offset_ns: int = 0, drift_ppm: int = 0
    ) -> None:
        self._loop = loop
        self._gate = gate or Gate()
        self._offset_ns = offset_ns
        self._drift_ppm = drift_ppm
        self._since_ns = loop.now_ns
        self.wall_offset_ns = EPOCH_NS

    def now_ns(self) -> int:
        elapsed_ns = self._loop.now_ns - self._since_ns
        return self._since_ns + self._offset_ns + elapsed_ns + elapsed_ns * self._drift_ppm // 1_000_000

    def awake_ns(self) -> int:
        return self.now_ns()

    def wall_ns(self) -> int:
        return self.now_ns() + self.wall_offset_ns

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> VirtualTimer:
        own_ns = max(0, when_ns - self.now_ns())
        world_ns = own_ns * 1_000_000 // (1_000_000 + self._drift_ppm) + (self._drift_ppm != 0)
        if self._gate.crashed:
            return VirtualTimer(callback)
        timer = VirtualTimer(callback)
        self._loop.call_at_ns(
            self._loop.now_ns + world_ns, lambda: self._gate.enter(timer.fire, TIMER), TIMER
        )
        return timer

    def call_soon(self, callback: Callable[[], None]) -> None:
        if not self._gate.crashed:
            self._loop.call_soon(self._gate.enter, callback)
