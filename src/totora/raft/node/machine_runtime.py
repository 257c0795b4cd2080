"""`MachineRuntime`: the parts that a running node has only if it has a state machine."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

import msgspec

from ...types import LogIndex, NodeStatus
from ..api.backend import Backend, ResultQueue
from ..core.batch import Batch
from ..state.apply.applier import Applier
from ..state.apply.local_machine import LocalMachine
from ..state.apply.progress import Surroundings
from ..state.apply.timekeeping import Timekeeper
from ..state.observers import Observer
from ..state.replica.context import Context
from ..state.replica.divergence import Auditor
from ..state.replica.node_context import NodeContext
from ..state.replica.replay import replay
from ..state.replica.replica import Replica
from ..state.replica.restoring import Restore
from ..state.replica.saver import StateSaver
from ..state.stored.applier import StoredApplier
from ..state.stored.auditor import StoredAuditor
from ..state.stored.engine_snapshot import EngineSnapshot
from ..state.stored.engines import EngineCheck
from ..state.stored.failed_commands import FailureRecorder
from ..state.stored.file_checker import FileChecker
from ..state.stored.local import LocalStored
from ..state.stored.long_calls import StoredLongCalls
from ..state.stored.rebuilding import Rebuilder
from ..state.stored.saver import StoredSaver
from ..state.stored.state import StoredState
from ..state.stored.trials import Trials
from .health.faults import Fault
from .health.metrics import Metric
from .node_links import NodeLinks
from .optional_parts import Admitting, Executing, Migrations, PeerExecutors
from .requests.requests import Requests


class MachineRuntime:
    """Applies the log to a custom state machine, and protects its state.

    executor: None: every node executes the commands that this one appends.
    admission: None: calls are passed on as they arrive.
    migrations: None: the leader raises a version without trying it.
    peer_executors: None: the engines of the members do not decide who leads.
    file_checker: None: the state is in memory.
    """

    applier_kind: type[Applier] = Applier
    """Applies the log to a state in memory, also in a replay before the start."""
    auditor_kind: type[Auditor] = Auditor

    def __init__(
        self, local: LocalMachine, around: Surroundings, node: NodeContext, links: NodeLinks
    ) -> None:
        self._node = node
        if node.ports.calls is not None:
            around = replace(around, supervisor=node.supervisor)
        self.context = self._new_context(local, around)
        self.applier = self.context.applier
        self.replica = Replica(self.context, node.opened, links.links.send, self.auditor_kind)
        self.executor: Executing | None = None
        self.admission: Admitting | None = None
        self.migrations: Migrations | None = None
        self.peer_executors: PeerExecutors | None = None
        self.file_checker: FileChecker | None = None

    def _new_context(self, local: LocalMachine, around: Surroundings) -> Context:
        applier = self.applier_kind(local, around, self._node.settings)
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
            await replay(opened.origin.replay, local, self._node, self.applier_kind)

    def start(self) -> None:
        self.applier.long_calls.start(self._node.ports.calls, self.context.log)
        self.applier.start(self._node.opened.start_index, self.replica)
        self.applier.committed(self.context.raft.commit_index)

    def tick(self) -> None:
        """Called at each probe of the node's delays."""

    def written(self) -> None:
        """More of the log is on the disk of this node."""

    def next_index(self) -> LogIndex:
        """The entry that the state machine is executing, or else the first that it has not applied."""
        return self.context.progress.applied_index + 1

    def warning(self) -> str | None:
        """A sentence for the status, if the node has nothing worse to report."""
        return self.replica.auditor.comparer.warning

    def describe(self, status: NodeStatus) -> NodeStatus:
        """The status, with the fields that only this kind of state machine has."""
        return status

    def sample(self) -> None:
        """Called once a second, to measure what `faults` needs."""

    def timer_delay_ns(self) -> int:
        """For how long the earliest timer has been due; 0: none is."""
        return 0

    def faults(self) -> Iterable[Fault]:
        """The present faults that only this kind of state machine can have."""
        return ()

    def local_decoders(self, backend: Callable[[], Backend]) -> tuple[ResultQueue | None, object]:
        """What decodes results and stored values for callers in this process. None: they do it themselves.

        The node only keeps the second decoder, for the objects that are bound to it.
        """
        return None, None

    def metrics(self) -> Iterable[Metric]:
        return ()


class StoredRuntime(MachineRuntime):
    """A stored machine has a thread for all its work, and an engine that the members compare."""

    auditor_kind = StoredAuditor
    stored_applier_kind: type[StoredApplier] = StoredApplier

    def __init__(self, local: LocalStored, around: Surroundings, node: NodeContext, links: NodeLinks) -> None:
        super().__init__(local, around, node, links)
        self._data = local.data
        self.migrations = Trials(self.context, local, lambda: local.data.is_stopping)
        self._rebuilder = Rebuilder(node, self.context, local, self._auditor)
        self.file_checker = self._checker = FileChecker(self.context, local, self._auditor, node.ports.calls)
        self._engine_snapshot = EngineSnapshot(self.context, local.data, self._auditor)
        if local.data.problem is not None:
            node.log("error", "data_check_failed", why=local.data.problem)

    def _new_context(self, local: LocalMachine, around: Surroundings) -> Context:
        assert isinstance(local, LocalStored), "`runtime_of` has chosen by its type"
        node = self._node
        self._engines = EngineCheck(node, local.data.engine, local.data.scripts)
        self._failures = FailureRecorder(node, local.stored_state)
        self._applier = self.stored_applier_kind(local, around, node.settings, self._passed, self._admit)
        self._long_calls = StoredLongCalls(node, local, self._applier.progress, around.on_slow)
        return Context(node, self._applier, StoredSaver(node, self._applier, local))

    @property
    def _auditor(self) -> StoredAuditor:
        assert isinstance(self.replica.auditor, StoredAuditor), "that is `auditor_kind`"
        return self.replica.auditor

    def _passed(self, batch: Batch) -> None:
        self._auditor.reached(batch)
        self._engines.passed(batch)

    def _admit(self, batch: Batch) -> bool:
        if self._auditor.is_new(batch):
            return True
        is_admitted = self._auditor.admit(batch)
        self.replica.expedite()
        return is_admitted

    def tick(self) -> None:
        self._engines.tick()
        self._failures.tick()
        self._rebuilder.tick()
        self._checker.tick()
        self._engine_snapshot.tick()
        self._long_calls.tick()
        self._log_overdue_queries()
        self.replica.checkpoints.remove_overtaken()

    def _log_overdue_queries(self) -> None:
        threads = self._data.query_threads
        while threads is not None and threads.readers.overdue:
            self._node.log("warning", "wal_limit_reached", call=threads.readers.overdue.popleft())

    def next_index(self) -> LogIndex:
        return self._long_calls.next_index()

    def describe(self, status: NodeStatus) -> NodeStatus:
        if (problem := self._long_calls.problem()) is None:
            return status
        return msgspec.structs.replace(status, stuck=(*status.stuck, f"node {status.id} {problem}"))

    def written(self) -> None:
        self._applier.written()

    def warning(self) -> str | None:
        return self._auditor.warning or self._engines.difference

    def faults(self) -> Iterable[Fault]:
        yield from super().faults()
        if (problem := self._checker.failure) is not None:
            yield Fault("data_check", f"has data that failed its check: {problem}")


def restore_of(local: LocalMachine) -> Restore:
    """What the opening of the data directory needs of this state machine."""
    state = local.state
    own_data = state if isinstance(state, StoredState) else None
    return Restore(
        state.install, local.program, local.takes_snapshots, state.may_refuse, state.values, own_data
    )
