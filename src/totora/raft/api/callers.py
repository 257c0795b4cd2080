"""`Callers`: the callers whose entries or commands share a `RequestGroup`, each with its own outcome."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from threading import get_ident
from typing import Any, Final

from ...errors import RaftError
from ...ports import Clock
from ...types import Entry
from ..session.groups import Appended, RequestGroup
from ..session.proposals import SAME_DEADLINE_NS
from .backend import Deliver
from .futures import own_copy

type Wake = Callable[[list[Any], Sequence[Any] | RaftError], None]
"""A function that wakes callers. It gets some of `Callers.receivers`, and a result for each or one error for all."""

type Committed[T] = Callable[[Sequence[T], Appended, int, Deliver], None]
"""A callback for committed entries.

It gets them, their place in the log, their deadline, and the function that takes their results.
"""

WAKE_MAX: Final = 256
"""The maximum number of callers of one group that are woken in one iteration of the event loop."""


class Callers[T]:
    """The callers of one group of entries or commands, which were sent in one iteration of the event loop.

    timeout_s: the timeout that all these calls have.
    receivers: for each entry, its future or another object through which `wake` reaches the caller.
    clock, opened_ns: the clock, and the time of the first call. Both are set only if the calls have a timeout.
    """

    __slots__ = (
        "_committed",
        "_wake",
        "clock",
        "deadline_ns",
        "entries",
        "group",
        "loop",
        "opened_ns",
        "receivers",
        "thread",
        "timeout_s",
    )

    group: RequestGroup
    deadline_ns: int
    clock: Clock
    opened_ns: int

    def __init__(
        self, loop: asyncio.AbstractEventLoop, timeout_s: float | None, committed: Committed[T], wake: Wake
    ) -> None:
        self._committed = committed
        self._wake = wake
        self.loop = loop
        self.thread = get_ident()
        self.timeout_s = timeout_s
        self.entries: list[T] = []
        self.receivers: list[Any] = []

    def takes_timed_call(self) -> bool:
        """Whether another call with the same timeout may still join this group, and share its deadline.

        The group must be recent, because its deadline counts from its first call, and the program may have blocked
        since. It must also have fewer than `WAKE_MAX` callers. A larger group is woken over several iterations of the
        event loop, so the callers of the next group could get their results first.
        """
        return self.clock.now_ns() - self.opened_ns < SAME_DEADLINE_NS and len(self.receivers) < WAKE_MAX

    def resolve(self, start: int, stop: int, outcome: Appended | RaftError) -> None:
        """Pass on the outcome of the group's entries at the positions from `start` up to, but excluding, `stop`."""
        deliver = partial(self._wake, self.receivers[start:stop])
        if isinstance(outcome, RaftError):
            deliver(outcome)
        else:
            self._committed(self.entries[start:stop], outcome, self.deadline_ns, deliver)


def wake_futures(
    futures: list[asyncio.Future[Any]], outcomes: Sequence[object] | RaftError, start: int = 0
) -> None:
    """Give each caller from `start` on its result or error, unless it has given up.

    If there are very many, the rest get theirs in the next iteration of the event loop, while the
    requests that the first ones make next are already on their way.
    Otherwise the leader and the followers would wait for each other.
    """
    if isinstance(outcomes, RaftError):
        outcomes = [outcomes] * len(futures)
    stop = start + WAKE_MAX
    if stop < len(futures):
        asyncio.get_running_loop().call_soon(wake_futures, futures, outcomes, stop)
    for future, outcome in zip(futures[start:stop], outcomes[start:stop], strict=True):
        try:
            # The test for `Entry` is only a shortcut for the common case, because it is faster than `isinstance`.
            if type(outcome) is Entry or not isinstance(outcome, Exception):
                future.set_result(outcome)
            else:
                future.set_exception(own_copy(outcome))
        except asyncio.InvalidStateError:
            pass
