"""`MachineRuntime`: the parts that a running node has only if it has a state machine."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import NamedTuple, Protocol

from ...config import Settings
from ...core.messages import Message
from ...ports import Ports
from ...schema.catalog import Catalog
from ...session.engine import Engine
from ...types import (
    LogIndex,
    NodeId,
)
from .apply.applier import Applier
from .apply.local_machine import LocalMachine, LocalObjects
from .apply.progress import Surroundings
from .apply.threaded_queries import ThreadedQueries
from .apply.timekeeping import Timekeeper
from .execution.executor import Executor
from .health.application import Application
from .health.metrics import Metric
from .replica.confirmation import Confirmation
from .replica.context import Context
from .replica.every_node.replay import replay
from .replica.opening import Opened
from .replica.replica import Replica
from .replica.saver import StateSaver
from .requests.requests import Requests
from .requirements import Requirements
from .timer_runner import TimerRunner


class Observer(Protocol):
    """A part that acts when more entries are executed."""

    def applied(self, index: LogIndex, /) -> None: ...
    def stop(self) -> None: ...


class NodeParts(NamedTuple):
    """What they need from the node, beside the `Surroundings` of the applier. fail: stops the node."""

    engine: Engine
    opened: Opened
    ports: Ports
    settings: Settings
    fail: Callable[[BaseException], None]
    send: Callable[[NodeId, Message], object]
    do_members_agree: Callable[[], bool | None]
    new_saver: Callable[[Applier], StateSaver]


class MachineRuntime:
    """Applies the log to a custom state machine, and protects its state.

    executor: None: every node executes the commands that this one appends.
    """

    def __init__(self, local: LocalMachine, around: Surroundings, node: NodeParts) -> None:
        self._node, ports = node, node.ports
        self.applier = applier = Applier(local, around, node.settings)
        self.context = Context(
            node.engine,
            local,
            applier.progress,
            applier.gate,
            applier,
            node.new_saver(applier),
            local.program,
            node.settings,
            ports.clock,
            ports.keeper,
            around.guard,
            node.fail,
            around.log,
            ports.calls,
            ports.crash_note,
        )
        self.replica = Replica(self.context, node.opened, node.send)
        self.executor: Executor | None = None
        self.timers: TimerRunner | None = None

    def new_observers(self, requests: Requests) -> Iterable[Observer]:
        context = self.context
        # Before the others, because each of them appends nothing until the entry of another is committed.
        yield Requirements(context.engine, context.local.machine, context.guard)
        yield Timekeeper(context.engine, context.local.time, context.clock, context.guard)
        yield self.replica

    async def prepare(self) -> None:
        """Reach the saved state, before the node listens."""
        opened, local, log = self._node.opened, self.context.local, self.context.log
        is_new = opened.recovered.last_index == 0 and bool(opened.founders.voters) and not opened.volatile
        local.state.require_restorable(log, is_new=is_new)
        if opened.origin.replay is not None:
            await replay(opened.origin.replay, local, opened, self._node.ports, self._node.settings, log)

    def start(self) -> None:
        snapshot = self._node.opened.checkpoint or self._node.opened.recovered.snapshot
        self.applier.long_calls.start(self.context.threads, self.context.log)
        self.applier.start(0 if snapshot is None else snapshot.last_included_index, self.replica)
        self.applier.committed(self.context.raft.commit_index)

    def metrics(self) -> Iterable[Metric]:
        return ()


class ObjectsRuntime(MachineRuntime):
    """Replicated objects also have queries in threads, commands at the leader, timers and metrics."""

    def __init__(self, local: LocalObjects, around: Surroundings, node: NodeParts) -> None:
        objects, threads = local.objects, node.ports.calls
        if threads is not None:
            around = replace(
                around, new_threaded=lambda calls, host: ThreadedQueries(objects, calls, threads, host)
            )
        super().__init__(local, replace(around, read_time=self._query_time_ns), node)
        context, replica = self.context, self.replica
        objects.previous.releases = (Catalog.decode(node.opened.types.schemas) or Catalog()).releases
        if threads is not None and local.runs_once(node.settings):
            confirmation = Confirmation(context, replica.auditor, replica.checkpoints)
            self.executor = Executor(
                context, objects, threads, confirmation, around.on_slow, node.do_members_agree
            )
        self._application = Application(objects, context.progress, context.clock)

    def _query_time_ns(self) -> int:
        assert self.timers is not None, "the node has started"
        return self.timers.query_time_ns()

    def new_observers(self, requests: Requests) -> Iterable[Observer]:
        self.timers = TimerRunner(self.context, requests)
        self.context.engine.clocks.start()
        return (
            *super().new_observers(requests),
            *filter(None, [self.executor]),
            self.timers,
            self._application,
        )

    def metrics(self) -> Iterable[Metric]:
        return self._application.metrics()


def runtime_of(local: LocalMachine, around: Surroundings, node: NodeParts) -> MachineRuntime:
    """The runtime that belongs to this implementation of `LocalMachine`."""
    if isinstance(local, LocalObjects):
        return ObjectsRuntime(local, around, node)
    return MachineRuntime(local, around, node)
