"""`ExecutedBatches`: applies a batch of commands by running them. A plug-in may add another kind of `Batches`.

The applier chooses one for each batch. It calls `begin`, then `apply` with slices of `entries`, and then `end`.
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from io import BytesIO
from typing import Any, Final, NamedTuple

from ...config import Settings
from ...errors import CommandFailed
from ...raft.core.batch import Batch
from ...raft.deferred import DEFERRED
from ...raft.wire.results import Results, encode_with_digests
from ...rules import Rule
from ...schema.depth import CALL_DEPTH_MAX, is_too_deep
from ...types import FAR_NS, LogIndex
from ..machine.moment import CURRENT, Moment, Run
from ..machine.steps import Steps, Unfinished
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

type Payload = bytes | memoryview
NO_ENTRIES: Final[Iterator[Any]] = iter(())


class Target(NamedTuple):
    """The state machine that batches change, and the calls that wait for it."""

    local: LocalMachine
    progress: Progress
    calls: Calls
    run: Run
    around: Surroundings
    settings: Settings


class ExecutedBatches:
    """Applies batches of commands that every node executes itself, instead of storing the leader's changes.

    on_end: gets the name of a command that has taken several steps, and when it began.
    """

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
        self.entries = NO_ENTRIES
        self.last_index: LogIndex = 0

    def clear(self) -> None:
        self.entries = NO_ENTRIES

    def begin(self, batch: Batch) -> None:
        self._around.settle((batch,))
        self._run.moment = Moment(batch, self._time.age_ns)
        self.last_index = batch.last_index if batch.count == 1 else 0
        self.entries = payloads_of(batch) if batch.count <= self._whole_count else batch.each_payload()
        self._on_begin(batch)

    def apply(self, payloads: Iterable[Payload]) -> Steps[None] | None:
        """Execute entries until `Progress.until_ns`. Returns the remaining steps of an unfinished command, or None.

        This loop runs for each entry, so everything that can be done once for a batch is done elsewhere.
        """
        progress = self._progress
        local = self._local
        run = self._run
        read = local.reader().read
        apply = self._apply_unless_skipped if self._skipped else local.start_command
        if progress.lacks_effects:
            apply = _leave_out
        awake_ns = self._clock.awake_ns
        until_ns = progress.until_ns
        done = progress.outcomes.append
        outer = sys.exception()
        long_calls = self._long_calls
        rest: Steps[None] | None = None
        shallow_bytes = local.depth_max if run.rules >= Rule.DEPTH_LIMIT else sys.maxsize
        local.running[run] = None
        CURRENT.change = run
        try:
            for payload in payloads:
                try:
                    # Check the depth before decoding, which would fail on some versions of Python only.
                    if len(payload) > shallow_bytes and is_too_deep(payload, CALL_DEPTH_MAX):
                        refusal = local.depth_refusal()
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
            CURRENT.change = None
        return rest

    def _finish_command(
        self, payload: Payload, steps: Steps[object], outer: BaseException | None
    ) -> Steps[None]:
        began_ns = self._clock.now_ns()
        try:
            outcome = yield from self._run.marking(steps)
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
        if moment is not None and moment.renewals == len(outcomes):
            self._end_renewals()
        else:
            progress.changed_index, progress.quiet_until_ns = progress.command_index, 0
        self._keep_results(first_index, outcomes)
        if self._run.has_omitted_result:
            self._run.has_omitted_result = False
            progress.digests.restart()
        self._calls.applied(first_index, outcomes)

    def end_within_run(self) -> None:
        """End a batch of a custom state machine whose results no caller awaits, while `apply` goes on (`Runs`)."""
        progress = self._progress
        first_index, outcomes = progress.first_index, progress.outcomes
        progress.changed_index = progress.command_index = self.last_index
        self._keep_results(first_index, outcomes)
        progress.first_index = self.last_index + 1
        # The list is emptied instead of replaced, because `apply` still appends to it.
        outcomes.clear()

    def _keep_results(self, first_index: LogIndex, outcomes: list[object]) -> None:
        """Keep the results of a batch for callers that repeat their requests, and their digests for comparisons."""
        progress = self._progress
        progress.batch_count += 1
        try:
            results, digests = encode_outcomes(outcomes, self._local.rules)
        except MemoryError as error:
            self._failures.fail_locally(
                first_index, f"the results up to entry {progress.command_index}", error
            )
        self._local.state.kept.add(first_index, results)
        progress.digests.applied(first_index, digests, map(type, outcomes))

    def _end_renewals(self) -> None:
        """Finish applying a batch whose commands have only renewed leases.

        Renewals alone do not advance `Progress.changed_index`. But the batch also advances the time, so it counts as a
        change if a deadline, such as the expiry of a lease, may have passed.
        """
        progress = self._progress
        if self._time.age_ns >= progress.quiet_until_ns:
            progress.changed_index = progress.command_index
        deadline_ns = self._time.next_deadline()
        progress.quiet_until_ns = FAR_NS if deadline_ns is None else deadline_ns


def encode_outcomes(outcomes: Sequence[object], rules: int) -> tuple[Results, bytes]:
    """Encode the results of a batch, and compute their digests as the feature level `rules` defines them."""
    return encode_with_digests(
        outcomes,
        has_arguments=rules < Rule.COMPARE_ERROR_TYPES,
        is_canonical=rules >= Rule.MARKS,
        is_keyed=rules >= Rule.KEYED_RESULTS,
    )


def _leave_out(command: object) -> None:
    """Skip a command, because the state is unusable.

    No caller gets this result: calls wait until the state is replaced, or the node stops.
    """


def payloads_of(batch: Batch) -> Iterator[Payload]:
    """Return the entries of a batch: copies if they are short, and otherwise views."""
    if batch.size_bytes > batch.count * COPIED_BYTES_MAX:
        return iter(batch.payloads())
    if batch.count == 1:
        return iter((batch.only_payload(),))
    offset, lengths = batch.payload_layout()
    stream = BytesIO(batch.data)  # `BytesIO` shares the bytes instead of copying them.
    stream.seek(offset)
    return map(stream.read, lengths)
