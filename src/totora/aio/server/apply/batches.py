"""The two ways to apply a batch of calls: `ExecutedBatches` runs them, and `RecordedBatches` stores the leader's effects.

The applier chooses one for each batch. It calls `begin`, then `apply` with slices of `entries`, and then `end`.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from io import BytesIO
from itertools import islice
from typing import Any, Final, NamedTuple, TypeAlias

from ....config import Settings
from ....core.batch import Batch
from ....core.rules import Rule
from ....deferred import DEFERRED
from ....errors import (
    CommandFailed,
)
from ....machines.store.effects import Effects, EffectsReader
from ....machines.store.steps import Steps, Unfinished
from ....machines.transactions import nesting
from ....machines.transactions.running import RUNNING, Moment, marked_steps
from ....schema.depth import CALL_DEPTH_MAX, is_too_deep
from ....types import FAR_NS, LogIndex
from ....wire.results import Results, encode_with_digests, encode_without_digests
from ...api.execution import Execution
from .calls import Calls
from .failures import Failures
from .local_machine import LocalMachine
from .long_calls import DECODING, LongCalls
from .progress import SLOW_NS, Progress, Surroundings

WHOLE_MAX: Final = 1_024
"""A batch with more entries is decoded in several steps."""

COPIED_BYTES_MAX: Final = 1_024
"""Up to this average size, a copy of an entry costs less than a `memoryview`, which the garbage collector tracks."""

SKIPPED: Final = "the command was not executed, because it is in Settings.skip_entries"

_Payload: TypeAlias = bytes | memoryview
_NO_ENTRIES: Final[Iterator[Any]] = iter(())


class Target(NamedTuple):
    """The state machine that both ways change, and the calls that wait for it."""

    local: LocalMachine
    progress: Progress
    calls: Calls
    run: Execution
    around: Surroundings
    settings: Settings


class ExecutedBatches:
    """Batches without effects, whose commands every node executes. on_end: gets a command of many steps, and when it began."""

    def __init__(
        self,
        target: Target,
        long_calls: LongCalls,
        on_begin: Callable[[Batch], None],
        on_end: Callable[[str, int], None],
        failures: Failures,
    ) -> None:
        self._local, self._progress, self._calls, self._run, self._around, settings = target
        self._time = self._local.time
        self._clock = self._around.clock
        self._long_calls = long_calls
        self._on_begin = on_begin
        self._on_end = on_end
        self._failures = failures
        self._skipped = frozenset(settings.skip_entries)
        self._whole_count = settings.threshold(WHOLE_MAX)
        self.entries = _NO_ENTRIES
        self.last_index: LogIndex = 0

    def clear(self) -> None:
        self.entries = _NO_ENTRIES

    def begin(self, batch: Batch) -> None:
        self._around.settle((batch,))
        self._run.moment = Moment(batch, self._time.age_ns)
        self.last_index = batch.last_index if batch.count == 1 else 0
        self.entries = payloads_of(batch) if batch.count <= self._whole_count else batch.each_payload()
        self._on_begin(batch)

    def apply(self, payloads: Iterable[_Payload]) -> Steps[None] | None:
        """The work for each entry. Everything that can be done once for a batch is done elsewhere."""
        progress = self._progress
        local = self._local
        run = self._run
        read = local.reader().read
        apply = self._apply_unless_skipped if self._skipped else local.start_command
        if progress.is_unusable:
            apply = _leave_out
        awake_ns = self._clock.awake_ns
        until_ns = progress.until_ns
        done = progress.outcomes.append
        outer = sys.exception()
        long_calls = self._long_calls
        rest: Steps[None] | None = None
        shallow_bytes = local.depth_max if run.rules >= Rule.DEPTH_LIMIT else sys.maxsize
        local.running[run] = None
        try:
            for payload in payloads:
                try:
                    # Before it is decoded, which may fail on some versions of Python only.
                    if len(payload) > shallow_bytes and is_too_deep(payload, CALL_DEPTH_MAX):
                        refusal = nesting.refusal(local.group, "an argument")
                        done(CommandFailed(progress.applied_index + 1, refusal))
                    else:
                        long_calls.command = DECODING
                        long_calls.command = command = read(payload)
                        result = apply(command)
                        if type(result) in DEFERRED:
                            local.require_finished(command, result)
                        done(result)
                except Unfinished as unfinished:
                    rest = self._finish_command(payload, unfinished.steps, outer)
                    break
                except BaseException as error:
                    done(self._failures.outcome(progress.applied_index + 1, payload, error, outer))
                if awake_ns() >= until_ns:
                    if (duration_ns := awake_ns() - progress.began_ns) >= SLOW_NS:
                        self._around.on_slow(self._local.name_of(payload), duration_ns)
                    break
        finally:
            if rest is None:
                long_calls.command = None
            del local.running[run]
        return rest

    def _finish_command(
        self, payload: _Payload, steps: Steps[object], outer: BaseException | None
    ) -> Steps[None]:
        began_ns = self._clock.now_ns()
        try:
            outcome = yield from marked_steps(self._run, steps)
        except Exception as error:
            outcome = self._failures.outcome(self._progress.applied_index + 1, payload, error, outer)
        self._progress.outcomes.append(outcome)
        self._long_calls.command = None
        self._on_end(self._local.name_of(payload), began_ns)

    def _apply_unless_skipped(self, command: object) -> object:
        if self._progress.applied_index + 1 in self._skipped:
            self._around.log("warning", "command_skipped", index=self._progress.applied_index + 1)
            self._local.skip(command)
            raise RuntimeError(SKIPPED)
        return self._local.start_command(command)

    def end(self, first_index: LogIndex, outcomes: list[object], moment: Moment | None) -> None:
        progress = self._progress
        progress.batch_count += 1
        if moment is not None and moment.renewals == len(outcomes):
            self._end_renewals()
        else:
            progress.changed_index, progress.quiet_until_ns = progress.command_index, 0
        try:
            results, digests = encode_outcomes(outcomes, self._local.rules)
        except MemoryError as error:
            self._failures.fail_locally(
                first_index, f"the results up to entry {progress.command_index}", error
            )
        self._local.state.kept.add(first_index, results)
        progress.digests.applied(first_index, digests)
        if self._run.has_omitted_result:
            self._run.has_omitted_result = False
            progress.digests.restart()
        self._calls.applied(first_index, outcomes)

    def _end_renewals(self) -> None:
        """A batch of renewals counts as a change only if something may have expired before it."""
        progress = self._progress
        if self._time.age_ns >= progress.quiet_until_ns:
            progress.changed_index = progress.command_index
        deadline_ns = self._time.next_deadline()
        progress.quiet_until_ns = FAR_NS if deadline_ns is None else deadline_ns


class RecordedBatches:
    """Batches with the effects that the leader has recorded.

    entries: the rest of the batch: the effects of each call, or the call itself if every node executes it.
    """

    def __init__(self, target: Target, executed: ExecutedBatches) -> None:
        self._local, self._progress, self._calls, self._run, self._around, settings = target
        self._time, self._clock, self._executed = self._local.time, self._around.clock, executed
        self._skipped, self._apply_effects = frozenset(settings.skip_entries), self._local.effects_applier()
        self.reader: Final = EffectsReader()
        self.entries = _NO_ENTRIES
        self.last_index: LogIndex = 0
        self._group: Sequence[Batch] = ()
        """The batches that are applied together, because all their calls have effects. Empty: there is a single other batch."""

    def clear(self) -> None:
        self.reader.clear()
        self.entries, self._group = _NO_ENTRIES, ()

    def read(self, batch: Batch, upcoming: deque[Batch] | None) -> bool:
        """Returns whether the batch has calls with effects. upcoming: the batches that may join its group."""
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
        """Nodes form different groups. So a timer of totora's own objects, which each node executes, must see its own batch."""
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

    def apply(self, entries: Iterable[Effects | _Payload]) -> Steps[None] | None:
        """An error stops the node, because the leader has decided their outcomes."""
        progress = self._progress
        for entry in entries:
            if not isinstance(entry, Effects):
                if (rest := self._executed.apply((entry,))) is not None:
                    return rest
            elif progress.is_unusable:
                progress.outcomes.append(None)
            else:
                # Later effects depend on these.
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
        """All nodes have the leader's results, so there are no digests to compare. Each keeps them for a repeated request."""
        progress = self._progress
        group, self._group, self.entries = self._group, (), _NO_ENTRIES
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


def encode_outcomes(outcomes: Sequence[object], rules: int) -> tuple[Results, bytes]:
    """The results of a batch and their digests, as these rules define them."""
    return encode_with_digests(
        outcomes, has_arguments=rules < Rule.COMPARE_ERROR_TYPES, is_canonical=rules >= Rule.MARKS
    )


def _leave_out(command: object) -> None:
    """No caller gets this result: calls wait until the state is replaced, or the node stops."""


def payloads_of(batch: Batch) -> Iterator[_Payload]:
    """The entries of a batch: copies if they are short, and otherwise views."""
    if batch.size_bytes > batch.count * COPIED_BYTES_MAX:
        return iter(batch.payloads())
    if batch.count == 1:
        return iter((batch.only_payload(),))
    offset, lengths = batch.payload_layout()
    stream = BytesIO(batch.data)  # It shares the bytes.
    stream.seek(offset)
    return map(stream.read, lengths)
