"""`RecordedBatches`: applies the calls whose effects the leader has recorded."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from ....raft.core.batch import Batch
from ....raft.wire.results import encode_without_digests
from ....state.apply.batches import NO_ENTRIES, ExecutedBatches, Payload, Target
from ....state.machine.moment import Moment
from ....state.machine.steps import Steps, Unfinished
from ....types import LogIndex
from ...caller.execution import Execution
from ...store.effects import Effects, EffectsReader
from ...transactions.running import RUNNING, marked_steps
from .local import LocalObjects


class RecordedBatches:
    """Applies batches of calls by their recorded effects, in place of executing them.

    entries: the rest of the batch: the effects of each call, or the call itself if every node executes it.
    """

    def __init__(self, local: LocalObjects, target: Target, executed: ExecutedBatches) -> None:
        _, self._progress, self._calls, run, self._around, settings = target
        assert isinstance(run, Execution), "`LocalObjects` has made it"
        self._local, self._run = local, run
        self._time, self._clock, self._executed = self._local.time, self._around.clock, executed
        self._skipped, self._apply_effects = frozenset(settings.skip_entries), self._local.effects_applier()
        self.reader: Final = EffectsReader()
        self.entries = NO_ENTRIES
        self.last_index: LogIndex = 0
        self._group: Sequence[Batch] = ()
        """The batches that are applied together, because all their calls have effects. Otherwise it is empty."""

    def clear(self) -> None:
        self.reader.clear()
        self.entries, self._group = NO_ENTRIES, ()

    def read(self, batch: Batch, upcoming: deque[Batch] | None) -> bool:
        """Read a batch, and return whether it has calls with recorded effects.

        upcoming: the later batches that may be applied together with it.
        """
        try:
            effects = self.reader.read(batch)
        except ValueError as error:
            raise RuntimeError(f"the effects at entry {batch.first_index} are damaged") from error
        if effects is not None and None in effects:
            self.entries = (each or call for each, call in zip(effects, batch.each_payload(), strict=True))
        elif effects is not None:
            later, more = ([], []) if upcoming is None else self.reader.read_group(upcoming)
            self._group = [batch, *later]
            self.entries = self._with_moments(self._group, iter(effects + more))
        return effects is not None

    def _with_moments(self, batches: Sequence[Batch], effects: Iterator[Any]) -> Iterator[Effects]:
        """Yield the effects of batches that are applied together, and set each batch's `Moment` before its effects.

        Every node executes the timers of totora's own objects itself, and nodes group the batches differently. So such
        a timer must see its own batch, and not the group, to have the same effect everywhere.
        """
        age_ns = self._time.age_ns
        for batch in batches:
            self._run.moment = Moment(batch, age_ns)
            yield from islice(effects, batch.count)

    def begin(self, batch: Batch) -> None:
        self._around.settle(self._group or (batch,))
        if self._group:
            self.last_index = self._group[-1].last_index
        else:
            self._run.moment = Moment(batch, self._time.age_ns)
            self.last_index = batch.last_index if batch.count == 1 else 0

    def apply(self, entries: Iterable[Effects | Payload]) -> Steps[None] | None:
        """Apply entries until the time slice ends. Returns the remaining steps if an entry needs several.

        An error in applying effects stops the node, because the leader has decided their outcome.
        """
        progress = self._progress
        for entry in entries:
            if not isinstance(entry, Effects):
                if (rest := self._executed.apply((entry,))) is not None:
                    return rest
            elif progress.lacks_effects:
                progress.outcomes.append(None)
            else:
                # An entry with effects cannot be skipped, because later effects depend on it.
                if self._skipped and progress.applied_index + 1 in self._skipped:
                    self._around.log("warning", "command_not_skipped", index=progress.applied_index + 1)
                RUNNING[self._run] = None
                try:
                    progress.outcomes.append(self._apply_effects(entry))
                except Unfinished as unfinished:
                    return self._finish_effects(unfinished.steps)
                finally:
                    del RUNNING[self._run]
            if self._clock.awake_ns() >= progress.until_ns:
                break
        return None

    def _finish_effects(self, steps: Steps[object]) -> Steps[None]:
        self._progress.outcomes.append((yield from marked_steps(self._run, steps)))

    def end(self, first_index: LogIndex, outcomes: list[object], moment: Moment | None) -> None:
        """Keep the outcomes of the applied batches for repeated requests, and answer the callers that wait here.

        All nodes have the leader's results, so there are no digests to compare.
        """
        progress = self._progress
        group, self._group, self.entries = self._group, (), NO_ENTRIES
        if not group:  # This node has executed some of the calls.
            self._executed.end(first_index, outcomes, moment)
            return
        progress.batch_count += len(group)
        progress.changed_index, progress.quiet_until_ns = progress.command_index, 0
        kept, calls = self._local.state.kept, self._calls
        progress.digests.applied(first_index, bytes(len(outcomes)))
        own: list[tuple[LogIndex, list[object]]] = []
        for batch in group:
            start = batch.first_index - first_index
            each = outcomes[start : start + batch.count]
            kept.add(batch.first_index, encode_without_digests(each))
            own.append((batch.first_index, each))
        if calls.count:
            for index, each in own:
                calls.applied(index, each)
