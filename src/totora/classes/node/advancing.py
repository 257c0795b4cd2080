"""Lets time pass at once on the only node of a test: `Service.advance`."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from ...errors import ConfigurationError
from ...ports import Ports
from ...raft.core.roles import Leader
from ...raft.session.clocks import Clocks
from ...raft.system.breakpoints import Breakpoints, PausingClock
from ...raft.system.real import real_ports
from .timers.timer_runner import TimerRunner

ROUNDS_MAX: Final = 100_000
"""The maximum number of different times at which timers may run during one `advance`."""

ROUND_NS: Final = 100_000_000


async def advance(runner: TimerRunner, duration_ns: int, check_open: Callable[[], None]) -> None:
    """Move the time and the age of the log forward, and stop at each timer to execute it.

    Raises NodeStopped if the node stops meanwhile, and ConfigurationError after `ROUNDS_MAX` such stops at timers.
    """
    context = runner.context
    engine, applier, local, progress = context.engine, context.applier, context.local, context.progress

    async def next_entry() -> None:
        check_open()  # A timer may have stopped the node.
        await context.wait(partial(applier.at, progress.applied_index + 1), ROUND_NS)

    context.guard(engine.follow_test_clock)
    while (now_ns := runner.now_ns()) is None or local.time.term != context.raft.current_term:
        await next_entry()
    end_ns = now_ns + duration_ns
    for _ in range(ROUNDS_MAX):
        due_ns = _next_stop_ns(runner)
        if due_ns is None or due_ns > end_ns:
            break
        _skip_to(runner, due_ns)
        context.guard(runner.check)
        await next_entry()
    else:
        raise ConfigurationError(f"timers ran at {ROUNDS_MAX:,} different times: advance in smaller steps")
    _skip_to(runner, end_ns)
    age_ns = engine.log_age_ns(context.clock.now_ns()) or 0
    # Idempotency keys and leases expire only when an entry is applied, so append one with the new time.
    while local.time.age_ns < age_ns:
        context.guard(engine.keep_time)
        await next_entry()


def _next_stop_ns(runner: TimerRunner) -> int | None:
    """Return when the next timer is due or a pause of timers ends, or None if there is neither.

    Timers that keep setting their successor in the past are ignored, because they would keep the time from passing.
    """
    times_ns = runner.timers.earliest_of_finite(), runner.held.first_end_ns()
    return min((each for each in times_ns if each is not None), default=None)


def _skip_to(runner: TimerRunner, time_ns: int) -> None:
    role, now_ns = runner.context.raft.role, runner.now_ns()
    if isinstance(role, Leader) and now_ns is not None and now_ns < time_ns:
        role.epoch_ns += time_ns - now_ns
        runner.context.engine.clocks.skipped_ns += time_ns - now_ns


def client_ports(runner: TimerRunner, breakpoints: Breakpoints) -> Ports:
    """Return the ports of a test's client. Its wall clock, from which `Once` takes the period, advances with the
    node's.

    From now on, the node reads the wall clock at each call.
    """
    runner.context.engine.clocks.is_of_test = True
    return replace(real_ports(None, None), clock=_AdvancedClock(runner.context.engine.clocks, breakpoints))


class _AdvancedClock(PausingClock):
    def __init__(self, clocks: Clocks, breakpoints: Breakpoints) -> None:
        super().__init__(breakpoints)
        self._clocks: Final = clocks

    def wall_ns(self) -> int:
        return super().wall_ns() + self._clocks.skipped_ns
