"""`Context`: what the parts that save, compare and repair the state of a node have in common."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from ....config import Settings
from ....core.raft import Raft
from ....ports import CallThreads, Clock, CrashNote, Worker
from ....session.engine import Engine
from ..apply.applier import Applier
from ..apply.call_gate import CallGate
from ..apply.local_machine import LocalMachine
from ..apply.progress import Progress
from .saver import StateSaver


@dataclass(frozen=True, slots=True)
class Context:
    """A running node with a state machine.

    applier: for the parts that pause it, or that wait for an entry. The others need only the three before it.
    program: the fingerprint of its program.
    guard: calls a function, unless the node has stopped. fail: stops the node. log: logs an event.
    """

    engine: Engine
    local: LocalMachine
    progress: Progress
    gate: CallGate
    applier: Applier
    saver: StateSaver
    program: int
    settings: Settings
    clock: Clock
    keeper: Worker
    guard: Callable[..., None]
    fail: Callable[[BaseException], None]
    log: Callable[..., None]
    threads: CallThreads | None = None
    crash_note: CrashNote | None = None

    @property
    def raft(self) -> Raft:
        return self.engine.raft

    @property
    def snapshot_index(self) -> int:
        """The last entry of the newest snapshot that replaces the log. 0: there is none."""
        snapshot = self.raft.snapshot
        return 0 if snapshot is None else snapshot.last_included_index

    async def wait(self, begin: Callable[[Callable[..., None]], object], timeout_ns: int) -> None:
        """Pass a callback to `begin`, and wait until it is called or the time is over."""
        over = asyncio.Event()
        timer = self.clock.call_at(self.clock.now_ns() + timeout_ns, over.set)
        try:
            begin(lambda *_: over.set())
            await over.wait()
        finally:
            timer.cancel()
