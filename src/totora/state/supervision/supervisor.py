"""`SupervisedCall`: runs code of the user in a thread, and times, names and abandons it
(docs/appendix/design/execution.md#slow-calls).

Nothing stops such a thread from outside, because an exception at an arbitrary line can leave a lock taken. Once a call is
abandoned, its own next access to the state raises CallInterrupted.

A leader with an abandoned call hands over its leadership. Before that, it waits only for a command that began before
the call was abandoned. A command that every replica executes is not interrupted, because they would stop at different
lines.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Final

from ...config import Settings
from ...ports import CallThread, Ports, Timer
from .attempts import Attempts
from .naming import LONG_NS, Activity, Naming
from .scope import CallScope

WAIT_NS: Final = 5_000_000
"""How long the event loop blocks for a job in a thread, before it goes on without it.

Waiting costs less than being woken by the thread, and the job's effects can join the next write.
"""

TICK_NS_MAX: Final = 250_000_000
IDLE_THREADS_MAX: Final = 3

ABANDONED_MAX: Final = 16
"""The node stops if more commands than this keep running in their threads after they were given up."""

LINGERING_NS: Final = 3_000_000_000
"""A call that was given up counts as a problem of its node if its thread still runs it after this time."""


@dataclass(frozen=True, slots=True)
class Terms:
    """The time limit and the callbacks for supervising a slow call.

    All functions but `activity` are called on the event loop.

    limit_ns: the age at which the call is abandoned.
    timed_out: then gets the line that it executes.
    ended: its thread has left it, whether or not it was abandoned.
    review: called regularly until then.
    counts_pauses: the limit is the timeout of a caller, which also passes while this host is paused.
    """

    activity: Callable[[], Activity]
    limit_ns: int
    timed_out: Callable[[str], None]
    ended: Callable[[], None]
    review: Callable[[], None] = lambda: None
    counts_pauses: bool = False


@dataclass(slots=True)
class _Watch:
    """The state of a call from `SupervisedCall.watch` until its end, with the timer for its next tick."""

    terms: Terms
    naming: Naming
    timer: Timer


class Supervisor:
    """Provides the threads in which one node runs code of the user.

    calls: the calls that run beside the event loop, also abandoned ones.
    new_scope: makes the scope of a call, which depends on the kind of state.
    on_stop: functions that answer those who still wait for such a call when the node stops.
    stop_cause: the error that has stopped the node, if any.
    is_stuck: the thread of a stored machine is in a call that should have ended, so the node can execute nothing.
    on_stuck_handover: functions that a stuck leader calls before it hands over.
    """

    def __init__(
        self,
        ports: Ports,
        settings: Settings,
        guard: Callable[..., None],
        log: Callable[..., None],
        new_scope: Callable[[], CallScope],
    ) -> None:
        self.new_scope: Final = new_scope
        self.ports: Final = ports
        self.guard: Final = guard
        self.log: Final = log
        self.tick_ns: Final = min(TICK_NS_MAX, settings.election_min_ns // 4)
        self.block_ns: Final = settings.election_min_ns * 3 // 4
        self.command_timeout_ns: Final = settings.command_timeout_ns
        self.calls: Final[dict[SupervisedCall, None]] = {}
        self.on_stop: Final[list[Callable[[], None]]] = []
        self.stop_cause: BaseException | None = None
        self.is_stuck = False
        self.on_stuck_handover: Final[list[Callable[[], None]]] = []
        self._idle: Final[list[CallThread]] = []

    @cached_property
    def attempts(self) -> Attempts:
        """The record of calls that have ended the process. Its file is only created at the first use."""
        return Attempts(self.ports.crash_note, self.log)

    @property
    def lingering(self) -> int:
        """The number of calls whose threads still run `LINGERING_NS` after they were given up."""
        return sum(call.abandoned_ns >= LINGERING_NS for call in list(self.calls))

    @property
    def abandoned_ns(self) -> int:
        """The longest time for which one of the calls has been abandoned."""
        return max((call.abandoned_ns for call in self.calls), default=0)

    def problems(self) -> list[str]:
        """Describe each call that blocks others or keeps an abandoned thread, in words to follow "node N".

        Any thread may call this.
        """
        return list(filter(None, (call.problem() for call in list(self.calls))))

    def was_paused(self, ran_ns: Callable[[], int]) -> bool:
        """Whether a periodic check of a call is late because the whole process was paused, and not because it was busy.

        ran_ns: a stopwatch from the tick before.
        """
        return ran_ns() < 2 * self.tick_ns  # The process may have run for one tick before a pause.

    def take_thread(self) -> CallThread | None:
        """Return an idle thread, or a new one, or None if the node has no threads for calls."""
        if self._idle:
            return self._idle.pop()
        return None if self.ports.calls is None else self.ports.calls.new()

    def return_thread(self, thread: CallThread) -> None:
        if len(self._idle) < IDLE_THREADS_MAX:
            self._idle.append(thread)
        else:
            thread.close()

    def note_stop(self, cause: BaseException | None) -> None:
        """Record why the node stops. Call this before any call is given up.

        If memory or storage has failed, a call may be the cause, so the crash note keeps naming the suspect. After a
        storage error, that is the finished call with the largest changes, and never the running one (`Attempts.stop`).
        """
        self.stop_cause = cause
        if "attempts" in vars(self):
            self.attempts.stop(cause)

    def stop(self) -> None:
        """Abandon all running calls and close their threads, because the node stops."""
        for call in list(self.calls):
            call.close()
        for answer in self.on_stop:
            answer()


class SupervisedCall:
    """A job that runs in a thread under a time limit. Call `run`, and then `watch` if it has not ended.

    A watched call is looked at regularly (`_tick`), and abandoned at its time limit. The code that has started it can
    also abandon it earlier. Either way it stays watched until its thread has left it (`end`).

    on_block: the event loop could not run for about an election timeout during the job, although the process ran.
    """

    def __init__(self, supervisor: Supervisor, on_block: Callable[[], None] | None = None) -> None:
        self._supervisor: Final = supervisor
        self._clock: Final = supervisor.ports.clock
        self._on_block: Final = on_block
        self._thread = supervisor.take_thread()
        self.scope: Final = supervisor.new_scope()
        self._began_ns = self._clock.awake_ns()
        self._seen_ns = self._began_ns
        """When the event loop last looked at the call."""
        self._paused_ns = 0
        self._abandoned_at_age_ns = 0
        self._ended_ns: int | None = None
        self._ran_ns = None if on_block is None else supervisor.ports.stopwatch()
        """Tells how long the process has computed, or waited for the interpreter's lock, since the latest tick."""
        self._watch: _Watch | None = None

    @property
    def age_ns(self) -> int:
        """The time since the call began, without pauses of the host."""
        return self._clock.awake_ns() - self._began_ns - self._paused_ns

    @property
    def is_abandoned(self) -> bool:
        return self.scope.is_expired

    @property
    def abandoned_ns(self) -> int:
        """For how long the call has been abandoned, or 0 if it is not."""
        return self.age_ns - self._abandoned_at_age_ns if self.is_abandoned else 0

    def place(self) -> str:
        """Return the line of code that the thread executes, for messages."""
        return "totora" if self._thread is None else self._thread.place()

    def run(self, job: Callable[[], None], wait_ns: int = WAIT_NS) -> bool:
        """Begin the job, and let the event loop wait for a moment. Returns whether it has ended."""
        assert self._thread is not None, "the node has threads"
        has_ended = self._thread.run(
            partial(self._execute, job), wait_ns, partial(self._supervisor.guard, self.end)
        )
        if has_ended:
            self._release()
        return has_ended

    def call(self, part: Callable[[], None]) -> None:
        """Execute a part of the job and wait for it.

        Worker threads use this in place of `run`, and call `end` after the last part.
        """
        if self._thread is None:
            self._execute(part)
        else:
            self._thread.call(partial(self._execute, part))

    def count_from(self, began_ns: int) -> None:
        """Measure the call's age from this time on, at which the current part of its job began."""
        self._began_ns = began_ns
        self._seen_ns = self._clock.awake_ns()

    def _execute(self, job: Callable[[], None]) -> None:
        with self.scope:
            if not self.is_abandoned:
                job()
        self._ended_ns = self._clock.awake_ns()

    def watch(self, terms: Terms) -> None:
        self._supervisor.calls[self] = None
        self._look()
        self._watch = _Watch(terms, Naming(self._clock, self._supervisor.log), self._arm(terms))

    def abandon(self) -> None:
        """Give the call up, because its outcome is not needed.

        Its thread is not killed. If totora guards the state, the call's next access to it raises CallInterrupted.
        """
        if not self.is_abandoned:
            self._look()
            self._abandoned_at_age_ns = self.age_ns
            self.scope.is_expired = True
            if self._thread is not None:
                self._thread.interrupt()

    def end(self) -> None:
        """Stop watching the call and call `Terms.ended`, because its thread has left it."""
        if (watch := self._watch) is not None:
            self._unwatch()
            self._release()
            watch.terms.ended()

    def close(self) -> None:
        """Abandon the call and forget it."""
        self.scope.is_expired = True
        self._unwatch()
        self.free_worker()

    def free_worker(self) -> None:
        """Close the call's thread, so that a worker thread which waits for it in `call` can continue."""
        if self._thread is not None:
            self._thread.close()

    def problem(self) -> str | None:
        watch = self._watch  # Read this only once, because the event loop may end the call meanwhile.
        if watch is None:
            return None
        kind, name, _ = watch.terms.activity()
        if self.abandoned_ns >= LINGERING_NS:
            what = "has an abandoned thread"
        elif not self.is_abandoned and kind != "query in a thread" and self.age_ns >= LONG_NS:
            what = "is blocked by a call"
        else:
            return None
        return f"{what} that has been executing {name} for {self.age_ns / 1e9:.0f} s, now at {self.place()}"

    def _unwatch(self) -> None:
        if self._watch is not None:
            self._watch.timer.cancel()
            # Drop the watch, because it refers to the job, and would keep all of the job's effects in memory.
            self._watch = None
            del self._supervisor.calls[self]

    def _release(self) -> None:
        self._look()
        thread = self._thread
        self._thread = None
        if thread is not None:
            self._supervisor.return_thread(thread)

    # -- the time

    def _look(self) -> None:
        """If the event loop comes late, decide whether it was blocked, or the whole process was paused."""
        supervisor = self._supervisor
        before_ns = self._seen_ns
        self._seen_ns = self._clock.awake_ns()
        gap_ns = self._seen_ns - before_ns
        if gap_ns < supervisor.block_ns:
            return
        if self._ran_ns is None or supervisor.was_paused(self._ran_ns):
            self._paused_ns += gap_ns - supervisor.tick_ns
        elif self._on_block is not None and not self.is_abandoned:
            # Blame this call for the blocked event loop only if it ran for long enough since the last check.
            # If it ended soon after that check, something else has blocked the loop.
            running_ns = (self._ended_ns or self._seen_ns) - before_ns
            if running_ns >= supervisor.block_ns:
                self._on_block()

    def _left_ns(self, terms: Terms) -> int:
        return terms.limit_ns - self.age_ns - (self._paused_ns if terms.counts_pauses else 0)

    def _arm(self, terms: Terms) -> Timer:
        """Set the timer for the next tick, which is at the time limit at the latest."""
        supervisor = self._supervisor
        wait_ns = supervisor.tick_ns
        if not self.is_abandoned:
            wait_ns = max(0, min(wait_ns, self._left_ns(terms)))
        self._ran_ns = supervisor.ports.stopwatch()
        return self._clock.call_at(self._clock.now_ns() + wait_ns, partial(supervisor.guard, self._tick))

    def _tick(self) -> None:
        watch = self._watch
        assert watch is not None, "the timer ends with the watch"
        terms = watch.terms
        self._look()
        if watch.naming.is_due:
            activity = terms.activity()
            if self.is_abandoned:
                activity = activity._replace(kind="abandoned")
            watch.naming.report(activity, self.place())
        watch.timer = self._arm(terms)
        if self.is_abandoned or self._left_ns(terms) > 0:
            terms.review()
        else:
            line = self.place()
            self.abandon()
            terms.timed_out(line)
