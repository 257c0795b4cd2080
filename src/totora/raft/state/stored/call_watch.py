"""`CallWatch`: keeps a command that runs once from blocking or ending one leader after another.

Python cannot be interrupted safely, and a stored machine has one thread. So a call that outlasts its time limit makes
its node unusable until it returns. The node hands over, and tells the members, so that the next leader fails that call.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from ....errors import CommandInterrupted
from ...core.messages import Blocker
from ...system.call_threads import place_of
from ..replica.context import Context
from ..supervision.attempts import Call
from .executors import Executors
from .local import LocalStored

LATE_TICKS_MAX: Final = 20
"""Interrupted SQL gets this many ticks to end. Unlike a time, they do not pass during a pause of the process."""


class _Running(NamedTuple):
    call: Call
    name: str
    began_ns: int


class CallWatch:
    """`begin` and `end` run in the thread of the machine, and `tick` on the event loop."""

    def __init__(self, context: Context, local: LocalStored, executors: Executors) -> None:
        self._context, self._local, self._executors = context, local, executors
        self._supervisor = context.supervisor
        self._attempts = context.supervisor.attempts
        self._now_ns = context.clock.awake_ns
        self._running: _Running | None = None
        self._last_long: Call | None = None
        """One that has ended since the last tick, and was long enough to cause an election."""
        self._late_ticks = 0
        self._led_term = 0
        self._ticked_ns = self._now_ns()
        self._ran_ns = self._supervisor.ports.stopwatch()

    def begin(self, call: Call, name: str) -> None:
        """Code of the user is about to run for this call. Raises CommandInterrupted if it must not."""
        executors = self._executors
        if executors.failed_calls and Blocker(*call, name) in executors.failed_calls:
            raise CommandInterrupted(
                f"{name} did not end within command_timeout_s at an earlier leader, so this call is not executed "
                "again, and has had no effect. `totora status` shows its line while it runs"
            )
        if blocked := executors.refused_commands.get(name):
            raise CommandInterrupted(
                f"earlier calls of {name} still block the nodes {blocked}, so this one is not executed: "
                "correct the line that `totora status` shows, and restart those nodes"
            )
        self._attempts.begin(call, name)
        self._running = _Running(call, name, self._now_ns())

    def end(self) -> None:
        """The call has returned or failed, or `begin` has refused it."""
        running = self._running
        if running is not None and self._has_run_for(running, self._supervisor.block_ns):
            self._last_long = running.call
        self._running = None
        self._attempts.end()

    def _has_run_for(self, running: _Running, duration_ns: int) -> bool:
        return self._now_ns() - running.began_ns >= duration_ns

    def tick(self) -> None:
        running = self._running
        self._executors.review_blockers()
        self._count_losses(running)
        limit_ns = self._context.settings.command_timeout_ns
        is_late = running is not None and self._has_run_for(running, limit_ns)
        self._late_ticks = self._late_ticks + 1 if is_late else 0
        self._set_blocker(running if self._late_ticks > LATE_TICKS_MAX else None)

    def _count_losses(self, running: _Running | None) -> None:
        """A call that holds the interpreter's lock stops these ticks too, so it is noticed only afterwards."""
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

    def _set_blocker(self, running: _Running | None) -> None:
        blocker = None if running is None else Blocker(*running.call, running.name)
        if blocker == self._executors.blocker:
            return
        self._executors.blocker = blocker
        self._local.blocked = None
        if blocker is not None:
            self._local.blocked = (
                f"node {self._context.raft.id} is blocked by {blocker.name}, which has exceeded command_timeout_s at "
                f"{place_of(self._local.data.thread_id)}: if it does not return, correct it, and restart the node"
            )
        self._context.applier.review_release()
