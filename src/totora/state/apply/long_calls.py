"""`LongCalls`: names a call of the state machine while it blocks the event loop, because it may never end."""

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from ...ports import CallThreads, Clock, Watch
from ...types import LogIndex
from ..supervision.naming import Activity, Naming
from .local_machine import LocalMachine

DECODING = sentinel("DECODING")
"""The value of `LongCalls.command` while a command is being decoded, which may run code of the user too."""

CHECKS_MIN: Final = 3
"""A call is logged as blocking the event loop only after this many further checks have found it still running.

So a pause of the whole process is not mistaken for a long call.
"""


class Named(Protocol):
    name: str


class LongCalls:
    """Logs a call of the state machine that blocks the event loop, by watching from another thread.

    The event loop only assigns these attributes, which costs next to nothing:

    turns: counts how often it has begun to use the state machine.
    is_applying: it executes entries.
    command: the current command, or None while a batch is being prepared.
    query: the current query, or None.
    job: the short commands that the leader executes, or None.

    A module that sets `is_applying`, `query` or `job` must define `__totora_calls_user__`, so that `place_in` can find
    the user's line.
    """

    def __init__(self, local: LocalMachine, clock: Clock, applied_index: Callable[[], LogIndex]) -> None:
        self._local, self._clock, self._applied_index = local, clock, applied_index
        self.turns = 0
        self.is_applying = False
        self.command: object = None
        self.query: object = None
        self.job: Named | None = None
        self._seen: tuple[int, Activity, Naming] | None = None
        self._checks = 0
        self._watch: Watch | None = None

    def start(self, threads: CallThreads | None, log: Callable[..., None]) -> None:
        if threads is not None:
            self._watch = threads.watch(partial(self._check, log))

    def stop(self) -> None:
        if self._watch is not None:
            self._watch.close()

    def _current(self) -> Activity | None:
        index, command, query = self._applied_index(), self.command, self.query
        if query is not None:
            is_short = self._local.is_transactional(query)
            return Activity("short query" if is_short else "query", type(query).__name__, index)
        if (job := self.job) is not None:
            return Activity("short command", job.name, index)
        if not self.is_applying:
            return None
        if command is not None:
            name = (
                "the decoding of a command" if command is DECODING else self._local.name_of_command(command)
            )
            return Activity("command", name, index + 1)
        if (migration := self._local.current_migration()) is not None:
            return Activity("migration", migration, index + 1)
        return Activity("hook", "a method of the state machine", index + 1)

    def _check(self, log: Callable[..., None], place: Callable[[], str]) -> None:
        activity, seen = self._current(), self._seen
        if activity is None or seen is None or seen[:2] != (self.turns, activity):
            self._seen = None if activity is None else (self.turns, activity, Naming(self._clock, log))
            self._checks = 0
            return
        self._checks += 1
        if self._checks >= CHECKS_MIN and seen[2].is_due:
            seen[2].report(activity, place())
