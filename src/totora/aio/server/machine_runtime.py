"""`MachineRuntime`: the parts that a running node has only if it has a state machine."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from inspect import Parameter
from typing import Any

from ...errors import ConfigurationError
from ...machines.effects.timer_pauses import TimerPauses
from ...machines.program.signature import Signature, index_parameter
from ...machines.transactions.lost_changes import LostChange
from ...ports import Ports
from ...schema.catalog import Catalog
from ...schema.schema import Schema
from ...types import NodeId
from ...wire.entries import EntryCodec
from ..host.task_runner import TaskRunner
from .apply.applier import Applier
from .apply.local_machine import LocalMachine, LocalObjects
from .apply.progress import Surroundings
from .apply.threaded_queries import ThreadedQueries
from .apply.timekeeping import Timekeeper
from .execution.executor import Executor
from .health.application import Application
from .health.metrics import Metric
from .job_types import JobTypes
from .node_links import NodeLinks
from .observers import Observer
from .replica.confirmation import Confirmation
from .replica.context import Context
from .replica.every_node.replay import replay
from .replica.node_context import NodeContext
from .replica.replica import Replica
from .replica.restoring import Restore
from .replica.saver import StateSaver
from .requests.admission import Admission
from .requests.requests import Requests
from .requirements import Requirements
from .stored.applier import StoredApplier
from .stored.engines import EngineCheck
from .stored.failed_commands import FailureRecorder
from .stored.local import LocalStored
from .stored.saver import StoredSaver
from .stored.state import StoredState
from .timer_runner import TimerRunner


class MachineRuntime:
    """Applies the log to a custom state machine, and protects its state.

    executor: None: every node executes the commands that this one appends.
    """

    def __init__(
        self, local: LocalMachine, around: Surroundings, node: NodeContext, links: NodeLinks
    ) -> None:
        self._node = node
        self.context = self._new_context(local, around)
        self.applier = self.context.applier
        self.replica = Replica(self.context, node.opened, links.links.send)
        self.executor: Executor | None = None
        self.timers: TimerRunner | None = None
        self.admission: Admission | None = None
        self.application: Application | None = None

    def _new_context(self, local: LocalMachine, around: Surroundings) -> Context:
        applier = Applier(local, around, self._node.settings)
        return Context(self._node, applier, StateSaver(self._node, applier))

    def new_observers(self, requests: Requests) -> Iterable[Observer]:
        context = self.context
        yield Timekeeper(context.engine, context.local.time, context.clock, context.guard)
        yield self.replica

    async def prepare(self) -> None:
        """Reach the saved state, before the node listens."""
        opened, local, log = self._node.opened, self.context.local, self.context.log
        is_new = opened.recovered.last_index == 0 and bool(opened.founders.voters) and not opened.volatile
        local.state.require_restorable(log, is_new=is_new)
        if opened.origin.replay is not None:
            await replay(opened.origin.replay, local, self._node)

    def start(self) -> None:
        self.applier.long_calls.start(self._node.ports.calls, self.context.log)
        self.applier.start(self._node.opened.start_index, self.replica)
        self.applier.committed(self.context.raft.commit_index)

    def tick(self) -> None:
        """Called at each probe of the node's delays."""

    def written(self) -> None:
        """More of the log is on the disk of this node."""

    def warning(self) -> str | None:
        """A sentence for the status, if the node has nothing worse to report."""
        return None

    def metrics(self) -> Iterable[Metric]:
        return ()


class StoredRuntime(MachineRuntime):
    """A stored machine has a thread for all its work, and an engine that the members compare."""

    def _new_context(self, local: LocalMachine, around: Surroundings) -> Context:
        assert isinstance(local, LocalStored), "`runtime_of` has chosen by its type"
        node = self._node
        self._engines = EngineCheck(node, local.data.engine, local.data.scripts)
        self._failures = FailureRecorder(node, local.stored_state)
        self._applier = StoredApplier(local, around, node.settings, self._engines.passed)
        return Context(node, self._applier, StoredSaver(node, self._applier, local))

    def tick(self) -> None:
        self._engines.tick()
        self._failures.tick()
        self.replica.checkpoints.remove_overtaken()

    def written(self) -> None:
        self._applier.written()

    def warning(self) -> str | None:
        return self._engines.difference


class ObjectsRuntime(MachineRuntime):
    """Replicated objects also have queries in threads, commands at the leader, timers and metrics."""

    def __init__(
        self, local: LocalObjects, around: Surroundings, node: NodeContext, links: NodeLinks
    ) -> None:
        objects, threads = local.objects, node.ports.calls
        if threads is not None:
            around = replace(
                around,
                new_threaded=lambda calls, host: ThreadedQueries(objects, calls, node.supervisor, host),
                tasks=TaskRunner(node.supervisor),
            )
        super().__init__(local, replace(around, read_time=self._query_time_ns), node, links)
        context, replica = self.context, self.replica
        stored = Catalog.decode(node.opened.types.schemas) or Catalog()
        objects.versions.previous.releases = stored.releases
        if threads is not None and (local.runs_once(node.settings) or objects.program.has_transactions):
            confirmation = Confirmation(replica)
            self.executor = Executor(context, objects, threads, confirmation, around.on_slow, links.peers)
        self._program, self._releases = objects.program, links.releases
        objects.program.usability.is_edited = links.peers.has_rarer_types
        self._job_types = JobTypes(context, objects.program, stored)
        if links.releases is not None:
            links.releases.on_values = self._add_types
            self.admission = Admission(context, objects.program, links.releases, links.peers)
            self.admission.puts.add_former_types(stored)
        self._objects = objects
        objects.group.lost_changes.log = partial(_log_lost_change, node.ports, node.engine.raft.id)
        self._application = Application(objects, context.progress, context.clock)
        self.application = self._application

    def _add_types(self, values: dict[str, Schema]) -> None:
        """Workers need a type before its first job, so it cannot wait for the next tick."""
        assert self.admission is not None, "the node meets other releases"
        self.admission.puts.add_types(values)
        self._job_types.compare(values)
        if self.timers is not None:
            self.context.clock.call_soon(lambda: self.context.guard(self._job_types.tick))

    def tick(self) -> None:
        if self._releases is not None and self.timers is not None:
            self._releases.ask()
            self._job_types.tick()
            self.timers.offer_set_aside()
            self.timers.retry_repeating()
            if not (self._program.database.catalog or self.context.progress.is_restoring):
                self.applier.review_release()  # It depends on the peers, also while no entry arrives.

    def _query_time_ns(self) -> int:
        assert self.timers is not None, "the node has started"
        return self.timers.query_time_ns()

    def new_observers(self, requests: Requests) -> Iterable[Observer]:
        pauses = TimerPauses(0) if self.executor is None else self.executor.timer_pauses
        self.timers = TimerRunner(self.context, requests, self._program, self._releases, pauses)
        self.context.engine.clocks.start()
        # Before the others, because each of them appends nothing until the entry of another is committed.
        yield Requirements(self.context.engine, self._objects, self.context.guard)
        yield from super().new_observers(requests)
        if self.executor is not None:
            yield self.executor
        yield self.timers
        yield self._application

    def metrics(self) -> Iterable[Metric]:
        return self._application.metrics()


def _log_lost_change(ports: Ports, node: NodeId, change: LostChange) -> None:
    """This runs in the thread of a call, so it must not use the node."""
    fields = {"node": node, "file": change.line.file, "line": change.line.number, "cause": change.cause}
    ports.log("warning", "change_lost", fields)


def local_machine_of(
    machine: object, codec: EntryCodec[Any], signature: Signature, *, is_dry_run: bool
) -> LocalMachine:
    """The implementation for this kind of state machine. Raises ConfigurationError."""
    kind = LocalMachine
    if signature.has_objects:
        kind = LocalObjects
    elif signature.is_stored:
        kind = LocalStored
    elif (index := _required_index(machine)) is not None:
        raise ConfigurationError(
            f"{type(machine).__name__}.apply needs `{index.name}`, but only a machine that keeps its data on disk gets "
            "the index of a command: give it a method applied_index(), or remove the parameter"
        )
    return kind(machine, codec, signature, is_dry_run=is_dry_run)


def _required_index(machine: object) -> Parameter | None:
    """A decorator may supply further arguments itself, so only the parameters of the outermost function count."""
    index = index_parameter(machine, follow_wrapped=False)
    return index if index is not None and index.default is index.empty else None


def restore_of(local: LocalMachine) -> Restore:
    """What the opening of the data directory needs of this state machine."""
    state = local.state
    own_data = state if isinstance(state, StoredState) else None
    return Restore(
        state.restore, local.program, local.takes_snapshots, state.may_refuse, state.values, own_data
    )


def runtime_of(
    local: LocalMachine, around: Surroundings, node: NodeContext, links: NodeLinks
) -> MachineRuntime:
    """The runtime that belongs to this implementation of `LocalMachine`."""
    if isinstance(local, LocalObjects):
        return ObjectsRuntime(local, around, node, links)
    if isinstance(local, LocalStored):
        return StoredRuntime(local, around, node, links)
    return MachineRuntime(local, around, node, links)
