"""`CallWatch`: keeps a SQLite command from blocking or ending one leader after another.

Python cannot be interrupted safely. So the user's code runs in a supervised thread, for which the thread of the machine
waits. At its time limit the call is abandoned, like one of a transactional class, and the machine continues without it.

A statement that SQLite cannot interrupt keeps the only writer, so it cannot be abandoned. The node is *stuck* until it ends.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ...errors import LocalFailure
from ...raft.system.worker import ignore
from ...state.replica.context import Context
from ...state.supervision.attempts import Call
from ...state.supervision.naming import Activity
from ...state.supervision.supervisor import ABANDONED_MAX, SupervisedCall, Terms

STUCK_NS: Final = 1_000_000_000
"""The time that an interrupted call has to end, before the node counts as stuck."""


@dataclass(slots=True)
class _Running:
    call: Call
    name: str
    began_ns: int
    supervised: SupervisedCall
    is_in_thread: bool = False


class CallWatch:
    """Runs the user's commands in a supervised thread, and abandons one that takes too long.

    `begin`, `run` and `end` run in the thread of the machine, and `tick` on the event loop.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._supervisor = context.supervisor
        self._attempts = context.supervisor.attempts
        self._now_ns = context.clock.awake_ns
        self._running: _Running | None = None
        self._last_long: Call | None = None
        """A call that has ended since the last tick, and was long enough to cause an election."""
        self._supervised = SupervisedCall(self._supervisor)
        """Provides the thread in which the user's commands run. It is replaced when a command is abandoned.

        Only the event loop can make the next one.
        """
        self._abandoned: list[SupervisedCall] = []
        self._supervisor.on_stop.append(self._stop)
        self._overdue: tuple[Callable[[], bool], int] | None = None
        """The function that has reported the running call as overdue, and the time at which it first did, or None."""
        self._led_term = 0
        self._ticked_ns = self._now_ns()
        self._ran_ns = self._supervisor.ports.stopwatch()

    def begin(self, call: Call, name: str) -> None:
        """Record that the user's code is about to run for this call.

        Raises CommandInterrupted if the call is refused, because it has repeatedly crashed or blocked a leader.
        """
        self._attempts.begin(call, name)
        self._running = _Running(call, name, self._now_ns(), self._supervised)

    def run(self, job: Callable[[], None]) -> None:
        """Run a job of the current call in the supervised thread, and wait until it ends or is abandoned.

        The job must raise no error.
        """
        running = self._running
        assert running is not None, "the call has begun"

        def work() -> None:
            running.is_in_thread = True
            job()
            running.is_in_thread = False

        running.supervised.call(work)

    def _stop(self) -> None:
        self._supervised.close()

    def end(self) -> None:
        """Record that the call has returned or failed, or that `begin` has refused it."""
        running = self._running
        if running is not None and self._has_run_for(running, self._supervisor.block_ns):
            self._last_long = running.call
        self._running = None
        self._attempts.end()

    def _has_run_for(self, running: _Running, duration_ns: int) -> bool:
        return self._now_ns() - running.began_ns >= duration_ns

    def tick(self, must_end: Callable[[], bool] | None) -> None:
        """Check the running call, and abandon it if its time is over or this node no longer leads.

        must_end: tests whether the command, statement or query in the machine's thread is overdue. It is None if
            nothing runs there.
        """
        self._note_overdue(must_end)
        running = self._running
        self._count_losses(running)
        if running is None or not running.is_in_thread or running.supervised.is_abandoned:
            return
        is_late = self._has_run_for(running, self._context.settings.command_timeout_ns)
        if is_late or self._context.raft.role_name != "leader":
            self._abandon(running)

    def _note_overdue(self, must_end: Callable[[], bool] | None) -> None:
        now_ns = self._now_ns()
        if must_end is None or not must_end():
            self._overdue = None
        elif self._overdue is None or self._overdue[0] is not must_end:
            self._overdue = must_end, now_ns
        self._supervisor.is_stuck = self._overdue is not None and now_ns - self._overdue[1] >= STUCK_NS

    def _count_losses(self, running: _Running | None) -> None:
        """Record a call that has blocked the event loop, and any loss of the leadership.

        A call that holds the GIL stops these ticks too, so it is noticed only afterwards.
        """
        supervisor, raft, now_ns = self._supervisor, self._context.raft, self._now_ns()
        call, self._last_long = self._last_long, None
        if running is not None and self._has_run_for(running, supervisor.block_ns):
            call = running.call
        is_delayed = now_ns - self._ticked_ns >= supervisor.block_ns
        if call is not None and is_delayed and not supervisor.was_paused(self._ran_ns):
            self._attempts.blocked(call)
        self._ticked_ns, self._ran_ns = now_ns, supervisor.ports.stopwatch()
        led_term = raft.current_term if raft.role_name == "leader" else 0
        if self._led_term not in (0, led_term):
            self._attempts.lost_leadership()
        self._led_term = led_term

    def _abandon(self, running: _Running) -> None:
        call, self._supervised = running.supervised, SupervisedCall(self._supervisor)
        activity = Activity("command at the leader", running.name, self._context.progress.applied_index + 1)

        def review() -> None:
            if not running.is_in_thread:
                self._abandoned.remove(call)
                call.close()

        call.count_from(running.began_ns)
        call.abandon()
        call.watch(Terms(lambda: activity, limit_ns=0, timed_out=ignore, ended=ignore, review=review))
        call.free_worker()
        self._abandoned.append(call)
        if len(self._abandoned) > ABANDONED_MAX:
            why = f"{len(self._abandoned)} abandoned commands have not ended, the first in "
            self._context.fail(LocalFailure(why + self._abandoned[0].place()))
