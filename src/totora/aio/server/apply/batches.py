"""The two ways to apply a batch of calls: `ExecutedBatches` runs them, and `RecordedBatches` stores the leader's effects.

The applier chooses one for each batch. It calls `begin`, then `apply` with slices of `entries`, and then `end`.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from io import BytesIO
from itertools import islice
from typing import Any, Final, NamedTuple, NoReturn, TypeAlias

from ....config import Settings
from ....core.batch import Batch
from ....core.rules import Rule
from ....deferred import DEFERRED
from ....errors import (
    CommandFailed,
    ConfigurationError,
    DecodeFailed,
    InvalidRequest,
    LocalFailure,
    RaftError,
)
from ....machines.store.effects import Effects, EffectsReader
from ....machines.store.steps import Steps, Unfinished
from ....machines.transactions import nesting
from ....machines.transactions.local_failures import is_local
from ....machines.transactions.running import RUNNING, Moment, marked_steps
from ....schema.depth import CALL_DEPTH_MAX, is_too_deep
from ....types import FAR_NS, LogIndex
from ....wire.results import Results, encode_with_digests, encode_without_digests
from ...api.execution import Execution
from .calls import Calls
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
        warn: Callable[[str], None],
    ) -> None:
        self._local, self._progress, self._calls, self._run, self._around, settings = target
        self._time, self._clock, self._long_calls = self._local.time, self._around.clock, long_calls
        self._on_begin, self._on_end, self._warn = on_begin, on_end, warn
        self._skipped, self._whole_count = frozenset(settings.skip_entries), settings.threshold(WHOLE_MAX)
        self.entries = _NO_ENTRIES

    def begin(self, batch: Batch) -> None:
        self._around.settle((batch,))
        self._progress.is_in_batch, self._run.moment = True, Moment(batch, self._time.age_ns)
        self._progress.last_index = batch.last_index if batch.count == 1 else 0
        self.entries = payloads_of(batch) if batch.count <= self._whole_count else batch.each_payload()
        self._on_begin(batch)

    def apply(self, payloads: Iterable[_Payload]) -> None:
        """The work for each entry. Everything that can be done once for a batch is done elsewhere."""
        progress = self._progress
        local, run = self._local, self._run
        read, apply = (
            local.reader().read,
            self._apply_unless_skipped if self._skipped else local.start_command,
        )
        if progress.is_unusable:
            apply = _leave_out
        awake_ns, until_ns = self._clock.awake_ns, progress.until_ns
        done, outer, long_calls = progress.outcomes.append, sys.exception(), self._long_calls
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
                    progress.unfinished = self._finish_command(payload, unfinished.steps, outer)
                    return
                except BaseException as error:
                    done(self.failed(progress.applied_index + 1, payload, error, outer))
                if awake_ns() >= until_ns:
                    if (duration_ns := awake_ns() - progress.began_ns) >= SLOW_NS:
                        self._around.on_slow(self._local.name_of(payload), duration_ns)
                    return
        finally:
            if progress.unfinished is None:
                long_calls.command = None
            del local.running[run]

    def _finish_command(
        self, payload: _Payload, steps: Steps[object], outer: BaseException | None
    ) -> Steps[None]:
        began_ns = self._clock.now_ns()
        try:
            outcome = yield from marked_steps(self._run, steps)
        except Exception as error:
            outcome = self.failed(self._progress.applied_index + 1, payload, error, outer)
        self._progress.outcomes.append(outcome)
        self._long_calls.command = None
        self._on_end(self._local.name_of(payload), began_ns)

    def _apply_unless_skipped(self, command: object) -> object:
        if self._progress.applied_index + 1 in self._skipped:
            self._around.log("warning", "command_skipped", index=self._progress.applied_index + 1)
            self._local.skip(command)
            raise RuntimeError(SKIPPED)
        return self._local.start_command(command)

    def fail_locally(self, index: LogIndex, name: str, error: BaseException) -> NoReturn:
        """Stop the node, because other nodes may not get this error."""
        self._around.log("error", "local_failure", index=index, command=name, cause=type(error).__name__)
        place = f"in entry {index} ({name}); if it stops every node, see Settings.skip_entries"
        # The event loop would ignore other errors.
        if not isinstance(error, Exception | SystemExit | KeyboardInterrupt):
            raise LocalFailure(f"{type(error).__name__} {place}") from error
        error.add_note(place)
        raise error

    def failed(
        self, index: LogIndex, payload: _Payload, error: BaseException, outer: BaseException | None
    ) -> RaftError:
        """The outcome of a command that has raised an error. outer: see `is_local`."""
        if not isinstance(error, Exception) or is_local(error, self._local.rules, outer):
            self.fail_locally(index, self._local.name_of(payload), error)
        try:
            self._local.reader().decode(payload)
        except ValueError as wrong:
            if (why := self._local.refusal_in(payload)) is not None:
                return CommandFailed(index, InvalidRequest(why))
            if self._around.must_decode():
                raise ConfigurationError(
                    f"this node has another entry type than its cluster: entry {index}: "
                    f"{self._local.codec.explain_payload(payload, wrong)}"
                ) from wrong
            # A client process may send anything. All members have this entry type, so all of them pass it over.
            self._warn("entry_passed_over")
            return DecodeFailed(index, str(wrong))
        return CommandFailed(index, error)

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
            self.fail_locally(first_index, f"the results up to entry {progress.command_index}", error)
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
        self._progress.is_in_batch = True
        if self._group:
            self._progress.last_index = self._group[-1].last_index
        else:
            self._run.moment = Moment(batch, self._time.age_ns)
            self._progress.last_index = batch.last_index if batch.count == 1 else 0

    def apply(self, entries: Iterable[Effects | _Payload]) -> None:
        """An error stops the node, because the leader has decided their outcomes."""
        progress = self._progress
        for entry in entries:
            if not isinstance(entry, Effects):
                self._executed.apply((entry,))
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
                    progress.unfinished = self._finish_effects(unfinished.steps)
                finally:
                    del RUNNING[self._run]
            if progress.unfinished is not None or self._clock.awake_ns() >= progress.until_ns:
                return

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
        own = [
            outcomes[batch.first_index - first_index : batch.last_index - first_index + 1] for batch in group
        ]
        for batch, each in zip(group, own, strict=True):
            kept.add(batch.first_index, encode_without_digests(each))
        if calls.count:
            for batch, each in zip(group, own, strict=True):
                calls.applied(batch.first_index, each)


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
