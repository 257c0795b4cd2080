"""`LongCalls`: names a call of the state machine while it runs, because it may never end."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Literal, NamedTuple, Protocol

from ....machines.classes.stored_calls import name_of_command
from ....ports import CallThreads, Clock, Watch
from ....types import LogIndex
from .local_machine import LocalMachine

DECODING: Final = object()
"""In place of a command that is being decoded, which may run code of the user too."""

LONG_NS: Final = 2_000_000_000
REPEAT_NS: Final = 30_000_000_000
"""A call is named after the first of these times, and then at intervals of the second."""

CHECKS_MIN: Final = 3
"""The event loop must be in the same call at this many checks, so that a pause of the process does not count."""

Kind = Literal[
    "command",
    "command at the leader",
    "short command",
    "query",
    "short query",
    "query in a thread",
    "pinned query",
    "abandoned query",
    "migration",
    "trial",
    "hook",
]

_REMEDIES: Final[dict[Kind, str]] = {
    "command": "This node answers nothing meanwhile. If the command never ends, stop all nodes with two signals, and "
    "start them with --skip-entry {index}, or Settings(skip_entries=({index},))",
    "command at the leader": "Later commands wait meanwhile. It fails without an effect when --command-timeout, or "
    "Settings.command_timeout_s, is over",
    "short command": "This node answers nothing meanwhile. The command looked short, so it got no thread, but its next "
    "calls will. If it never ends, stop the node with two signals",
    "query": "This node answers nothing meanwhile. Make the query shorter, or derive its class from Transactional, "
    "whose queries run beside other calls. If it never ends, stop the node with two signals",
    "short query": "This node answers nothing meanwhile. The query looked short, so it got no thread, but its next calls "
    "will. If it never ends, stop the node with two signals",
    "pinned query": "Commands wait at this node meanwhile, because the query uses a plain or ready-made object. It ends at the "
    "timeout of its caller. To let commands continue, call that object in a query of its own",
    "abandoned query": "Nobody waits for it any more, but it keeps a thread of its method, because it cannot be interrupted "
    "there. If it never ends, restart the node",
    "query in a thread": "It ends at the timeout of its caller. If that is not intended, let it read fewer rows",
    "migration": "This node answers nothing meanwhile. If the migration never ends, stop the node with two signals, and "
    "start it with a corrected migration",
    "trial": "Calls wait meanwhile. The attempt fails when --migration-timeout, or Settings.migration_timeout_s, is over",
    "hook": "This node answers nothing meanwhile. If that never ends, stop the node with two signals, and start it with "
    "corrected code",
}


class Activity(NamedTuple):
    """What a thread executes. entry: that of a command, or the last one that a query sees."""

    kind: Kind
    name: str
    entry: LogIndex


class Named(Protocol):
    name: str


class Naming:
    """Logs one call when it has run for long, and again from time to time."""

    def __init__(self, clock: Clock, log: Callable[..., None]) -> None:
        self._clock, self._log = clock, log
        self._began_ns: Final = clock.awake_ns()
        self._next_ns = self._began_ns + LONG_NS

    @property
    def is_due(self) -> bool:
        return self._clock.awake_ns() >= self._next_ns

    def report(self, activity: Activity, place: str) -> None:
        now_ns = self._clock.awake_ns()
        self._next_ns = now_ns + REPEAT_NS
        self._log(
            "warning",
            "still_running",
            call=activity.name,
            index=activity.entry,
            duration_s=(now_ns - self._began_ns) / 1e9,
            place=place,
            remedy=_REMEDIES[activity.kind].format(index=activity.entry),
        )


class LongCalls:
    """Watches the event loop from another thread. The loop only assigns these attributes, which costs next to nothing.

    turns: counts each time that it turns to the state machine.
    is_applying: it executes entries. command: the current one; None: it prepares a batch. query: the current one, or None.
    job: the short commands that the leader executes, or None.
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
            name = "the decoding of a command" if command is DECODING else name_of_command(command)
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
