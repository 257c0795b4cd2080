"""Tells which state machines are executing a command or query, to distinguish their calls from those of users.

Every replica executes each command. If a command called `self.add(...)` as users do, each replica would send another request, and
would send it again at each restart.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final, Protocol, TypeVar

from .steps import STEP_ITEMS, Steps, Unfinished, advance

__all__ = ["RUNNING", "Running", "marked_steps", "running_here"]

T = TypeVar("T")


class Running(Protocol):
    """A state machine that is executing a command or query in one thread.

    rules: the rules that it follows (`core.versions.RULES`).
    """

    @property
    def rules(self) -> int: ...

    def is_here(self) -> bool:
        """Whether the current thread is that thread."""
        ...

    def unsaved(self, attribute: str) -> None:
        """Report that a command has changed this attribute although no snapshot contains it."""
        ...

    def omit_result(self) -> None:
        """Report that a command does not build a result that an earlier release builds. Replicas cannot compare it."""
        ...

    def ignored(self, call: str) -> Awaitable[Any]:
        """The result of a call within a command or query, with rules 0: a future that never completes. Nothing is sent."""
        ...


RUNNING: Final[dict[Running, None]] = {}
"""The state machines that are executing a command or query, in all threads. When a user makes a call, there is rarely one."""


def marked_steps(running: Running, steps: Steps[T]) -> Steps[T]:
    """The same steps, with the state machine in `RUNNING` during each, but not between them."""
    while True:
        RUNNING[running] = None
        try:
            return advance(steps)
        except Unfinished:
            pass
        finally:
            del RUNNING[running]
        yield STEP_ITEMS


def running_here() -> Running | None:
    """The state machine that is executing in the current thread; None: there is none, so a user makes the call."""
    return next((running for running in list(RUNNING) if running.is_here()), None)
