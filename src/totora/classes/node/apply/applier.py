"""`ObjectsApplier`: an applier that also stores effects, and shares the state with queries and tasks in threads."""

from __future__ import annotations

from functools import partial
from typing import Final

from ....config import Settings
from ....raft.core.batch import Batch, Kind
from ....raft.core.rules import Rule
from ....raft.machine.steps import Steps
from ....raft.state.apply.applier import (
    Applier,
)
from ....raft.state.apply.batches import ExecutedBatches
from ....raft.state.apply.progress import Surroundings
from ....raft.state.apply.query_runner import Host
from ....raft.state.apply.query_scheduler import QueryScheduler
from ....raft.state.apply.stages import (
    BETWEEN_BATCHES,
    BetweenBatches,
    InBatch,
    InSteps,
)
from ....raft.state.apply.threaded_queries import ThreadedQueries
from ....raft.state.supervision.supervisor import Supervisor
from ....types import LogIndex
from ...store.tasks import Task
from ..threads.task_runner import TaskRunner
from .batches import RecordedBatches
from .local import LocalObjects
from .queries import ThreadedScheduler


class ObjectsApplier(Applier):
    """supervisor: None: there are no threads, so everything runs on the event loop."""

    local: LocalObjects

    def __init__(
        self,
        local: LocalObjects,
        around: Surroundings,
        settings: Settings,
        supervisor: Supervisor | None = None,
    ) -> None:
        self._supervisor: Final = supervisor
        self._tasks: Final = None if supervisor is None else TaskRunner(supervisor)
        self._threaded: ThreadedQueries | None = None
        super().__init__(local, around, settings)
        self._recorded: Final = RecordedBatches(local, self._target, self._executed)
        self._effects: Final = self._recorded.reader

    def _new_queries(self, host: Host) -> QueryScheduler:
        if self._supervisor is None:
            return super()._new_queries(host)
        self._threaded = ThreadedQueries(self.local.objects, self.calls, self._supervisor, host)
        return ThreadedScheduler(
            self._threaded, self.local, self.calls, host, self._slice_steps, self._slice_ns, self.long_calls
        )

    @property
    def is_between_batches(self) -> bool:
        if not isinstance(self.progress.stage, BetweenBatches):
            return False
        # Effects that wait for their calls are no part of the state. Migrations that the leader has tried are ahead of it.
        return not self._effects.is_waiting and self.migrator.tried is None

    def _state_replaced(self, former_index: LogIndex) -> None:
        if self._threaded is not None:
            self._threaded.state_replaced(former_index)
        super()._state_replaced(former_index)
        self._recorded.clear()

    def _execute_entries(self) -> bool:
        if self._threaded is not None and self._threaded.slow:
            has_work = self._due or self.progress.first_index <= self.source.commit_index
            if not (has_work and self._threaded.may_change_state()):
                return True
        return super()._execute_entries()

    def _took_long(self, name: str, duration_ns: int) -> None:
        super()._took_long(name, duration_ns)
        if self._threaded is not None:
            self._threaded.took_long(name)

    def stop(self, cause: BaseException | None) -> None:
        super().stop(cause)
        if self._threaded is not None:
            self._threaded.stop(cause)

    def _advance(self, stage: InSteps) -> None:
        """Run up to the next `yield`, which follows a whole step (`marked_steps`)."""
        self.progress.stage = stage
        step = next(stage.steps, None)
        if step is None:
            self.progress.stage = stage.then
        elif type(step) is Task and self._tasks is not None:
            # It has no time limit, because the entry is committed, and cannot fail.
            on_end = partial(self._task_ended, stage)
            stage.awaits_task = not self._tasks.run(step, self.progress.applied_index, on_end)

    def _task_ended(self, stage: InSteps) -> None:
        """If a snapshot has replaced the state meanwhile, nobody continues this stage."""
        stage.awaits_task = False
        self.wake()

    def _begin_batch(self, steps: int) -> int:
        """Begin the first of the upcoming batches. Returns the number of steps."""
        batch = self.source.upcoming.popleft()
        batches: ExecutedBatches | RecordedBatches = self._executed
        if batch.kind == Kind.EFFECTS or self._effects.is_waiting:
            batches = self._pair_with_effects(batch)
            if self._effects.ranges and not self.progress.is_unusable:
                self._advance(InSteps(self._take_ranges(batch), BETWEEN_BATCHES))
                return 1
        if batch.kind == Kind.EFFECTS:
            self._pass_effects(batch)
            return 1
        if batch.kind != Kind.ENTRIES:
            self._advance(InSteps(self._pass_internal(batch), BETWEEN_BATCHES))
            return 1
        return self._begin_commands(batch, batches, steps)

    def _pair_with_effects(self, batch: Batch) -> ExecutedBatches | RecordedBatches:
        """Read a batch that has effects, or follows them. Returns the way to apply it, if it has calls."""
        if self._effects.is_waiting:
            for due in self._due:
                if due.last_index < batch.first_index:
                    due.on_later(batch)
        self.migrator.recorded = self._effects.of_migrations(batch) if batch.kind == Kind.NOOP else None
        # Whoever waits for an index must learn of each later batch, so they cannot form a group.
        may_join = None if self._due else self.source.upcoming
        return self._recorded if self._recorded.read(batch, may_join) else self._executed

    def _take_ranges(self, batch: Batch) -> Steps[None]:
        """Apply the row ranges that end with this batch of effects. A type among them may need many steps."""
        had_catalog = self.local.has_catalog
        yield from self._run.marking(self.local.apply_ranges(self._effects))
        if self.local.has_catalog and not had_catalog and self.local.first_rules < Rule.LOGGED_CATALOG:
            self._around.log("info", "catalog_stored", index=batch.last_index)
        self.progress.changed_index = batch.last_index
        self._pass_effects(batch)

    def _pass_effects(self, batch: Batch) -> None:
        """The leader has given this batch the version and the rules of the previous one."""
        self.progress.first_index += 1
        if self.calls.count:
            self.calls.reached(batch.last_index)

    def _begin_commands(self, batch: Batch, batches: ExecutedBatches | RecordedBatches, steps: int) -> int:
        """Returns the number of steps."""
        stage = InBatch(batches)
        must_enter = not self._time.is_at(batch) or batch.rules != self._run.rules or self._is_upgrade(batch)
        if must_enter or (batches is self._executed and self.local.ends_agreement(batch)):
            self._advance(InSteps(self._prepare_commands(batch, batches, must_enter=must_enter), stage))
            return 1
        # The leader has appended it together with the previous one, so there is nothing to prepare.
        batches.begin(batch)
        self.progress.stage = stage
        return self._continue_batch(stage, steps)

    def _prepare_commands(
        self, batch: Batch, batches: ExecutedBatches | RecordedBatches, *, must_enter: bool
    ) -> Steps[None]:
        if must_enter:
            yield from self._enter(batch)
        if batches is self._executed and self.local.ends_agreement(batch):
            yield from self.local.end_agreement()
        batches.begin(batch)
