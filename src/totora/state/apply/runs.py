"""`Runs`: lets an applier replay consecutive batches of commands in one pass.

A cluster with few callers writes a batch for each command. Beginning and ending such a batch costs several times as much
as its command, and a restart may have to replay half a million of them. A *run* is a sequence of batches between which
the applier has nothing to do, so it prepares their execution only once.
"""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from ...raft.core.batch import Batch, Kind
from ...types import LogIndex
from ..machine.moment import CURRENT
from ..machine.steps import Steps, finish
from .batches import WHOLE_MAX, ExecutedBatches, Payload, Target, payloads_of
from .long_calls import LongCalls

RUN_MAX: Final = 128
"""The maximum number of batches in a run. If a slice ends early, the search for the remaining ones was wasted."""


class Runs:
    """Finds runs among the upcoming batches of a custom state machine, and provides their entries.

    A run leaves the same state, results and digests as the same batches would one by one. So the results of a batch are
    still encoded before the next batch begins, whose commands could change a list that was returned. And a state machine
    with `pass_time` still gets the time of each batch.

    upcoming: see `CommittedBatches`.
    enter: gives the state machine the time of a batch.
    """

    def __init__(
        self,
        target: Target,
        executed: ExecutedBatches,
        long_calls: LongCalls,
        upcoming: deque[Batch],
        enter: Callable[[Batch], Steps[None]],
    ) -> None:
        self._local, self._progress, self._context = target.local, target.progress, target.run
        self._clock = target.around.clock
        self._executed, self._long_calls = executed, long_calls
        self._upcoming, self._enter = upcoming, enter
        self._batches_max = target.settings.threshold(RUN_MAX)
        self._whole_count = target.settings.threshold(WHOLE_MAX)

    def find(self, last_index: LogIndex) -> list[Batch]:
        """Return the next batches that could form a run, of which none begins after the entry `last_index`.

        A run ends before an internal entry, such as a checksum entry, and before another version or feature level.
        """
        rules, version = self._local.rules, self._local.time.version
        run: list[Batch] = []
        if rules != self._context.rules:
            return run
        commands, whole_count = Kind.ENTRIES, self._whole_count
        for batch in islice(self._upcoming, self._batches_max):
            if batch.kind != commands or batch.rules != rules or batch.machine_version > version:
                break
            if batch.first_index > last_index or batch.count > whole_count:
                break
            run.append(batch)
        return run

    def entries(self, run: list[Batch], admits: Callable[[Batch], bool]) -> Iterator[Payload]:
        """Yield the entries of a run for `ExecutedBatches.apply`, which may stop after any of them.

        A batch ends only when the first entry of the next one is requested. So the applier always finds one current
        batch afterwards, which it continues and ends as usual.

        admits: returns whether a further batch may begin. The applier has already asked that for the first.
        """
        progress, executed, time = self._progress, self._executed, self._local.time
        for batch in run:
            if progress.outcomes:
                if not admits(batch):
                    return
                executed.end_within_run()
            self._upcoming.popleft()
            executed.last_index = batch.last_index
            executed.entries = entries = payloads_of(batch)
            if not time.follow_quietly(batch):
                self._pass_time(batch)
                # End the slice here, or the next command would be blamed for a slow `pass_time`.
                if self._clock.awake_ns() >= progress.until_ns:
                    return
            yield from entries

    def _pass_time(self, batch: Batch) -> None:
        """Give the state machine the time of a batch, between two commands of a run."""
        self._long_calls.command = None
        finish(self._enter(batch))
        # `pass_time` has ended the context that `ExecutedBatches.apply` has set up for all commands.
        CURRENT.change = self._context
