"""`ObjectsApplier`: an applier that also stores effects, and gives a thread to the steps that run the user's code."""

from functools import partial
from typing import Final

from ....config import Settings
from ....raft.core.batch import Batch, Kind
from ....rules import Rule
from ....state.apply.applier import Applier
from ....state.apply.progress import Surroundings
from ....state.apply.stages import BETWEEN_BATCHES, Batches, BetweenBatches, InSteps
from ....state.machine.steps import Steps
from ...store.tasks import Task
from ..threads.task_runner import TaskRunner
from .batches import RecordedBatches
from .local import LocalObjects


class ObjectsApplier(Applier):
    """Applies the log to replicated objects, including the effects that the leader has recorded.

    A batch of effects precedes the calls that it belongs to. Those calls are not executed again.
    """

    def __init__(self, local: LocalObjects, around: Surroundings, settings: Settings) -> None:
        super().__init__(local, around, settings)
        self._objects: Final = local
        self._tasks: Final = None if around.supervisor is None else TaskRunner(around.supervisor)
        self._recorded: Final = RecordedBatches(local, self._target, self._executed)
        self._effects: Final = self._recorded.reader

    @property
    def is_between_batches(self) -> bool:
        if not isinstance(self.progress.stage, BetweenBatches):
            return False
        # Even between batches, the state does not match the applied index in two cases:
        # 1. The changes that the leader has logged for some calls are read, but wait for the batch with those calls.
        # 2. This leader has already run migrations on the state as a trial, and their entry is not applied yet.
        return not self._effects.is_waiting and self.migrator.tried is None

    def suspend(self) -> None:
        super().suspend()
        self._recorded.clear()

    def _advance(self, stage: InSteps) -> None:
        """Run the next step of work that takes several steps, such as applying large effects.

        A step that is a `Task` may continue in a thread.
        """
        self.progress.stage = stage
        step = next(stage.steps, None)
        if step is None:
            self.progress.stage = stage.then
        elif type(step) is Task and self._tasks is not None:
            # The task has no time limit, because its entry is committed and must be applied.
            on_end = partial(self._task_ended, stage)
            stage.awaits_task = not self._tasks.run(step, self.progress.applied_index, on_end)

    def _task_ended(self, stage: InSteps) -> None:
        """Resume applying the log after a `Task` has ended in its thread.

        If a snapshot has replaced the state meanwhile, the remaining steps of `stage` never run.
        """
        stage.awaits_task = False
        self.wake()

    def _begin_batch(self, steps: int) -> int:
        """Begin the first of the upcoming batches. Returns the number of steps."""
        batch = self.source.upcoming.popleft()
        batches: Batches = self._executed
        if batch.kind == Kind.EFFECTS or self._effects.is_waiting:
            batches = self._pair_with_effects(batch)
            if self._effects.ranges and not self.progress.lacks_effects:
                self._advance(InSteps(self._take_ranges(batch), BETWEEN_BATCHES))
                return 1
        if batch.kind == Kind.EFFECTS:
            self._pass_piece(batch)
            return 1
        if batch.kind != Kind.ENTRIES:
            self._advance(InSteps(self._pass_internal(batch), BETWEEN_BATCHES))
            return 1
        return self._begin_commands(batch, batches, steps)

    def _pair_with_effects(self, batch: Batch) -> Batches:
        """Read a batch that holds the leader's recorded effects, or follows them.

        Returns the object that applies the batch's calls, either by their effects or by executing them.
        """
        if self._effects.is_waiting:
            self._postpone_due(batch)
        effects = self._effects.of_migrations(batch) if batch.kind == Kind.NOOP else None
        self.migrator.recorded = None if effects is None else partial(self._objects.apply_migrations, effects)
        # A callback that `at` has scheduled for a log index must be told of each batch that postpones it.
        # So while there is such a callback, batches are applied one by one.
        may_join = None if self._due else self.source.upcoming
        return self._recorded if self._recorded.read(batch, may_join) else self._executed

    def _take_ranges(self, batch: Batch) -> Steps[None]:
        """Apply the copied rows and schema changes that this batch completes. A changed type may need many steps."""
        had_catalog = self.local.has_catalog
        yield from self._run.marking(self._objects.apply_ranges(self._effects))
        if self.local.has_catalog and not had_catalog and self.local.first_rules < Rule.LOGGED_CATALOG:
            self._around.log("info", "catalog_stored", index=batch.last_index)
        self.progress.changed_index = batch.last_index
        self._pass_piece(batch)
