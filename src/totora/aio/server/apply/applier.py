"""`Applier`: executes committed entries on the state machine, in the order of the log, each once after a start.

    committed -> entries (from memory or storage) -> `batches` -> results -> `calls`: their callers

A batch is executed as a whole before its results are returned, and so is a group of batches with effects. An entry or a
query of totora's own objects may continue over several slices (`machines.store.steps`). Nothing else uses the state machine
meanwhile, apart from slow queries on an earlier version of its rows (`threaded_queries`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final, Protocol, cast

from ....config import Settings
from ....core.batch import Batch, Kind
from ....core.rules import Rule
from ....core.skipping import skips_to
from ....errors import ConfigurationError, ProtocolError, RaftError
from ....machines.saving.reuse import require_former_set_up
from ....machines.store.steps import Steps
from ....machines.transactions.running import marked_steps
from ....ports import Timer
from ....types import LogIndex
from ...api.execution import Execution
from ...system.rate_limit import RateLimiter
from .batches import ExecutedBatches, RecordedBatches, Target
from .call_gate import CallGate
from .calls import Calls
from .local_machine import LocalMachine
from .long_calls import LongCalls
from .migration import Migrator
from .progress import SLOW_NS, Progress, Surroundings, ignore
from .query_scheduler import QueryScheduler
from .threaded_queries import Host

SLICE_STEPS_MAX: Final = 1_024
SLICE_NS: Final = 5_000_000
"""A slice ends after this many entries or this time, whichever comes first. Then the event loop runs its other callbacks."""

PORTION: Final = 2_048
PORTION_NS: Final = 20_000_000
"""If no caller waits for them, entries are applied in groups of this size, or after this time, because that costs less for each
entry."""

CHUNK_BYTES: Final = 256 << 10
"""Batches are taken from memory in pieces of this size."""

WARN_EVERY_NS: Final = 60_000_000_000


class ApplyObserver(Protocol):
    """Checks what the applier executes."""

    def is_old(self, batch: Batch) -> bool:
        """Whether the batch is older than this start of the node. Not asked again after the first that is not."""
        ...

    def replaying(self) -> None:
        """This batch has commands or a migration, and is older than this start of the node."""
        ...

    def cannot_execute(self, batch: Batch, error: ConfigurationError) -> None:
        """The version of this batch needs deleted code, or its migration has failed. May raise the error."""
        ...

    def restored(self) -> None:
        """The state comes from a snapshot or a checkpoint."""
        ...

    def passed(self, batch: Batch) -> None:
        """The state includes this entry of a leader, which may contain checksums."""
        ...


class Applier:
    """The state machine of one node. It starts empty or with a snapshot, and executes the log from there on.

    The state always is the result of a prefix of the committed log: no entry is left out, repeated, or executed before
    it is committed. This is all that makes replicas equal. So an error that other nodes may not get, such as a lack of
    memory, stops the node instead of becoming the result of a command.

    Work is cut into slices, so that heartbeats leave in time, but nobody may see the state in the middle of an
    operation. Queries wait while a command is unfinished, snapshots begin only between batches (`at`), and nothing runs
    while another thread restores the state (`suspend`). Otherwise a caller could get, or a file could keep, a state
    that no prefix of the log has.

    chunk: the batches that were loaded last. upcoming: those that it has not begun.
    """

    def __init__(self, local: LocalMachine, around: Surroundings, settings: Settings) -> None:
        self.local, self._time, self._around, self._clock = local, local.time, around, around.clock
        self._slice_steps, self._portion_count, self._chunk_bytes = map(
            settings.threshold, (SLICE_STEPS_MAX, PORTION, CHUNK_BYTES)
        )
        self.progress = progress = Progress()
        self._run = run = Execution(self.warn, around.latest_version)
        run.group = local.group
        self._turn = partial(around.guard, self._slice)
        self.calls = calls = Calls(lambda name: self.warn("wake_missed", object=name))
        self.long_calls: Final = LongCalls(local, self._clock, lambda: progress.applied_index)
        on_end, readable_index = self._report_if_slow, progress.readable_index
        host = Host(self._clock, around.log, readable_index, self.wake, on_end, around.read_time)
        self._threaded: Final = None if around.new_threaded is None else around.new_threaded(calls, host)
        self.queries: Final = self._new_queries(host)
        self.gate: Final = self._new_gate()
        self.migrator: Final = Migrator(local, progress, around.log, self._report_replay)
        target = Target(local, progress, calls, run, around, settings)
        self._executed: Final = ExecutedBatches(
            target, self.long_calls, self._report_replay, on_end, self.warn
        )
        self._recorded: Final = RecordedBatches(target, self._executed)
        self._effects: Final = self._recorded.reader
        self._batches: ExecutedBatches | RecordedBatches = self._executed
        """The one of them that applies the current batch."""
        self.chunk: Sequence[Batch] = ()
        # Committed batches that are loaded but not started. A restore clears them, because the snapshot may
        # contain them already.
        self.upcoming: deque[Batch] = deque()
        self._observer: ApplyObserver | None = None
        self._is_replaying = True
        self._pauses = 0
        self._commit_index: LogIndex = 0
        self._scheduled = False
        self._portion: Timer | None = None
        self._loading = False
        self._on_replaced: Callable[[], None] | None = None
        """See `lend`; None: the state machine is not lent."""
        self._due: list[tuple[LogIndex, Callable[[], None], Callable[[Batch], None]]] = []
        self._logged = RateLimiter(WARN_EVERY_NS)

    def _new_queries(self, host: Host) -> QueryScheduler:
        return QueryScheduler(
            self.local, self.calls, self._threaded, host, self._slice_steps, SLICE_NS, self.long_calls
        )

    def _new_gate(self) -> CallGate:
        return CallGate(self.local, self.progress, self.calls, self.queries, self.wake, self._expedite)

    def start(self, applied_index: LogIndex, observer: ApplyObserver | None = None) -> None:
        """The state contains the entries up to `applied_index`. Execute the later ones when they are committed."""
        self._observer = observer
        self._time.start(self._clock, self._around.log, self._run)
        self.migrator.begin()
        self.progress.first_index, self.progress.restored_index = applied_index + 1, applied_index
        self.review_release()

    def review_release(self) -> None:
        if self.gate.review():
            self._around.log("warning", "release_unusable", why=self.gate.unusable)

    @property
    def is_between_batches(self) -> bool:
        is_unfinished = self.progress.is_in_batch or self.progress.unfinished or self._effects.is_waiting
        return not (is_unfinished or self.progress.suspended or self.migrator.tried)

    # -- snapshots

    def at(
        self, index: LogIndex, begin: Callable[[], None], on_later: Callable[[Batch], None] = ignore
    ) -> None:
        """Call `begin` between two batches, as soon as the entries up to `index` are executed.

        on_later: gets each later batch that must be applied first, because `index` is between effects and their last call.
        """
        self._due.append((index, begin, on_later))
        self.wake()

    def pause(self) -> None:
        """Begin no batch until `resume`. Queries continue."""
        self._pauses += 1

    def resume(self) -> None:
        self._pauses -= 1
        self.wake()

    def lend(self, on_replaced: Callable[[], None]) -> None:
        """Execute and answer nothing until `take_back`. Call this between two batches.

        on_replaced: called if a snapshot replaces the state meanwhile. The caller must not use it or return it then.
        """
        self._on_replaced = on_replaced
        self.progress.suspended += 1
        self.pause()

    def take_back(self) -> None:
        """The state is as it was, or has the migrations of `Migrator.tried`."""
        self._on_replaced = None
        self.progress.suspended -= 1
        self.resume()
        self.calls.parked.wake_all()
        self.gate.release()

    def suspend(self) -> None:
        """Execute and answer nothing until `restored`, because another thread uses the state machine."""
        progress = self.progress
        if (on_replaced := self._on_replaced) is not None:
            self._on_replaced, progress.suspended = None, progress.suspended - 1
            self.resume()
            on_replaced()
        progress.suspended += 1
        progress.former_index = max(progress.former_index, progress.applied_index)
        if self._threaded is not None:
            self._threaded.state_replaced(progress.former_index)
        self.calls.state_replaced(progress.former_index)
        progress.restore_count += 1
        self._recorded.clear()
        self.upcoming.clear()
        progress.unfinished = self.queries.runner.unfinished = self.long_calls.command = None
        self._batches, self._executed.entries = self._executed, iter(())

    def restored(self, index: LogIndex) -> None:
        """The state contains the entries up to `index`."""
        progress = self.progress
        progress.suspended -= 1
        if progress.suspended:
            return
        progress.first_index, progress.outcomes = index + 1, []
        progress.command_index = progress.changed_index = progress.replayed_index = (
            progress.quiet_until_ns
        ) = 0
        progress.restored_index, progress.is_in_batch, self._run.moment = index, False, None
        progress.is_unusable = False
        progress.digests.restart()
        self._time.begin()
        self.migrator.begin()
        if self._observer is not None:
            self._observer.restored()
        self.review_release()
        self.gate.release()

    # -- the log

    def committed(self, commit_index: LogIndex, *, is_urgent: bool = True) -> None:
        """is_urgent: callers on this node wait for these entries."""
        self._commit_index = commit_index
        if is_urgent or self.calls.count or commit_index >= self.progress.first_index + self._portion_count:
            self.wake()
        elif self._portion is None and not self._scheduled:
            self._portion = self._clock.call_at(self._clock.now_ns() + PORTION_NS, self.wake)

    def wake(self) -> None:
        """Run a slice soon."""
        if self._portion is not None:
            self._portion.cancel()
            self._portion = None
        if not self._scheduled:
            self._scheduled = True
            self._clock.call_soon(self._turn)

    def _slice(self) -> None:
        progress = self.progress
        if progress.suspended:
            self._scheduled = False
            return
        # After an exception it stays scheduled forever, so a started entry is neither skipped nor executed twice.
        if not self._has_queries:
            self.queries.runner.drop()
        self.long_calls.turns += 1
        self.long_calls.is_applying = True
        try:
            is_idle = self._execute_entries()
        finally:
            self.long_calls.is_applying = False
        if progress.unfinished is None and not progress.suspended:
            self.review_release()
        if self._has_queries and progress.unfinished is None:
            self.queries.answer()
        self._scheduled = False
        self.queries.end_slice()
        if not is_idle or self._has_queries:
            self.wake()
        if progress.unfinished is None and not self._pauses and not progress.suspended:
            self._around.on_applied(progress.applied_index)

    @property
    def _has_queries(self) -> bool:
        return self.queries.has_ready and not self.progress.suspended

    def _execute_entries(self) -> bool:
        """Execute entries for one slice. Returns whether there is nothing more to do."""
        progress = self.progress
        if self._threaded is not None and self._threaded.slow:
            has_work = self._due or progress.first_index <= self._commit_index
            if not (has_work and self._threaded.may_change_state()):
                return True
        progress.began_ns = self._clock.awake_ns()
        progress.until_ns = progress.began_ns + SLICE_NS
        left, continued = self._slice_steps, progress.unfinished
        while done := self._step(left):
            left -= done
            if not left or self._clock.awake_ns() >= progress.until_ns:
                return False
            if continued and progress.unfinished is None:  # Queries go before the next long command.
                return False
        return True

    def _step(self, steps: int) -> int:
        """Execute some entries of a batch, or begin the next one. Returns the number of steps; 0: nothing can be done now."""
        progress = self.progress
        if self.queries.runner.unfinished is not None:  # The rest of the slice belongs to that query.
            return steps
        if progress.unfinished is not None:
            self._advance(progress.unfinished)
            return 1
        if progress.is_in_batch:
            return self._continue_batch(steps)
        # After migrations that the leader has tried, the state is one entry ahead of its index, so it must not be saved.
        if self._due and not self._pauses and self.is_between_batches and self._call_due():
            return 1
        if self._pauses or not (self.upcoming or self._refill()):
            return 0
        return self._begin_batch(steps)

    def _begin_batch(self, steps: int) -> int:
        """Begin the first of the upcoming batches. Returns the number of steps."""
        progress = self.progress
        batch = self.upcoming.popleft()
        if batch.kind == Kind.EFFECTS or self._effects.is_waiting:
            for index, _, on_later in self._due:
                if index < batch.first_index and self._effects.is_waiting:
                    on_later(batch)
            self.migrator.recorded = self._effects.of_migrations(batch)
            # Whoever waits for an index must learn of each later batch.
            if self._recorded.read(batch, None if self._due else self.upcoming):
                self._batches = self._recorded
            if self._effects.ranges and not progress.is_unusable:
                self._advance(self._take_ranges(batch))
                return 1
        if batch.kind == Kind.EFFECTS:
            self._pass_effects(batch)
        elif batch.kind != Kind.ENTRIES:
            self._advance(self._pass_internal(batch))
        elif self._must_enter(batch) or (
            self._batches is self._executed and self.local.ends_agreement(batch)
        ):
            self._advance(self._enter_commands(batch))
        else:  # The leader has appended it together with the previous one, so there is nothing to prepare.
            self._batches.begin(batch)
            return self._continue_batch(steps)
        return 1

    def _must_enter(self, batch: Batch) -> bool:
        return batch.rules != self._run.rules or self.migrator.is_due(batch) or not self._time.is_at(batch)

    def _take_ranges(self, batch: Batch) -> Steps[None]:
        """Apply the row ranges that end with this batch of effects. A type among them may need many steps."""
        had_catalog = self.local.has_catalog
        yield from marked_steps(self._run, self.local.apply_ranges(self._effects))
        if self.local.has_catalog and not had_catalog and self.local.first_rules < Rule.LOGGED_CATALOG:
            self._around.log("info", "catalog_stored", index=batch.last_index)
        self.progress.changed_index = batch.last_index
        self._pass_effects(batch)

    def _pass_effects(self, batch: Batch) -> None:
        """The leader has given this batch the version and the rules of the previous one."""
        self.progress.first_index += 1
        self.calls.reached(batch.last_index)

    def _continue_batch(self, steps: int) -> int:
        """Execute at most this many entries, or end the batch. Returns the number of steps."""
        progress = self.progress
        outcomes = progress.outcomes
        before = len(outcomes)
        try:
            self._batches.apply(islice(cast(Any, self._batches.entries), steps))
        except ProtocolError as error:
            raise RuntimeError(
                f"a committed batch is damaged after entry {progress.applied_index}"
            ) from error
        done = len(outcomes) - before + bool(progress.unfinished)
        is_complete = not done or progress.first_index + len(outcomes) - 1 == progress.last_index
        if outcomes and progress.unfinished is None and is_complete:
            self._end_batch(outcomes)
            return done or 1
        return done

    def _advance(self, steps: Steps[None]) -> None:
        """Run up to the next `yield`, which follows a whole step (`marked_steps`)."""
        self.progress.unfinished = steps
        if next(steps, None) is None:
            self.progress.unfinished = None

    def _call_due(self) -> bool:
        """Call one of the functions that `at` has got, if its entry is reached."""
        due = next((due for due in self._due if due[0] <= self.progress.applied_index), None)
        if due is not None:
            self._due.remove(due)
            due[1]()
        return due is not None

    def _enter(self, batch: Batch) -> Steps[None]:
        """Give the state machine the rules, the version and the time of a batch."""
        if batch.rules != self._run.rules:
            self._run.rules = batch.rules
            if batch.first_index == 1:
                self._time.use_version(self._time.version)  # The initial state may depend on the rules.
        if batch.first_index == 1:
            self.local.first_rules = batch.rules
        if batch.first_index == 1 and batch.rules < Rule.OWN_VIEWS:
            require_former_set_up(self.local.replicas.values())
        if self.migrator.is_due(batch):
            yield from self._upgrade(batch)
        began_ns = self._clock.now_ns()
        if (yield from self._time.follow_in_steps(batch)):
            self._report_if_slow("pass_time", began_ns)
            if self.calls.parked:
                self.calls.parked.changed()

    def _enter_commands(self, batch: Batch) -> Steps[None]:
        if self._must_enter(batch):
            yield from self._enter(batch)
        if self._batches is self._executed and self.local.ends_agreement(batch):
            yield from self.local.end_agreement()
        self._batches.begin(batch)

    def _report_replay(self, batch: Batch) -> None:
        """The code of the user runs for this batch, which may be older than this start."""
        if self._is_replaying and self._observer is not None:
            self._is_replaying = self._observer.is_old(batch)
            if self._is_replaying:
                self.progress.replayed_index = batch.last_index
                self._observer.replaying()

    def _pass_internal(self, batch: Batch) -> Steps[None]:
        """Pass a batch of a leader. It has no commands, but something may expire, and a query may wait for it."""
        progress = self.progress
        deadline_ns = self._time.next_deadline()
        yield from self._enter(batch)
        if deadline_ns is not None and deadline_ns <= self._time.age_ns:
            progress.changed_index = batch.last_index
        progress.first_index = batch.last_index + 1
        if skips_to(batch) == progress.first_index:
            progress.digests.restart()
            self._time.skip_numbers(progress.first_index)
            self.calls.parked.wake_all()
            progress.changed_index = batch.last_index
        self.migrator.passed(batch)
        if self._observer is not None:
            self._observer.passed(batch)
        self.calls.reached(batch.last_index)

    def _upgrade(self, batch: Batch) -> Steps[None]:
        """From this batch on, every node uses another version of the state machine."""
        try:
            if (yield from self.migrator.upgrade(batch, may_migrate=not self.progress.is_unusable)):
                self.progress.changed_index = batch.last_index
        except ConfigurationError as error:
            if self._observer is None:  # No member can supply the state.
                raise
            self._observer.cannot_execute(batch, error)
            self.progress.is_unusable = True
        self.calls.parked.wake_all()

    def _report_if_slow(self, name: str, began_ns: int) -> None:
        if (duration_ns := self._clock.now_ns() - began_ns) >= SLOW_NS:
            self._around.on_slow(name, duration_ns)
            if self._threaded is not None:
                self._threaded.took_long(name)

    def warn(
        self, event: str, level: str = "warning", details: dict[str, object] | None = None, /, **fields: str
    ) -> None:
        """Log an event, unless it was just logged with these fields. details: further fields."""
        if self._logged.allows((event, *fields.values()), self._clock.now_ns()):
            self._around.log(level, event, **fields, **details or {}, index=self.progress.applied_index + 1)

    def _end_batch(self, outcomes: list[object]) -> None:
        progress = self.progress
        first_index, batches, moment = progress.first_index, self._batches, self._run.moment
        progress.first_index, progress.outcomes = first_index + len(outcomes), []
        progress.command_index = progress.first_index - 1
        progress.is_in_batch, self._run.moment, self._batches = False, None, self._executed
        batches.end(first_index, outcomes, moment)
        self.calls.reached(progress.first_index - 1)
        if self.calls.parked:
            self.calls.parked.changed()

    def _refill(self) -> bool:
        start = self.progress.first_index
        if self._loading or start > self._commit_index:
            return False
        batches = self._around.reader.log.batches_from(start, self._chunk_bytes)
        if batches is None:
            self._loading = True
            self._around.reader.load_stored(start, self._commit_index, self._loaded)
            return False
        return self._take(batches)

    def _loaded(self, batches: list[Batch] | RaftError) -> None:
        self._loading = False
        # What cannot be read stops the node: the reader has seen to that.
        if not isinstance(batches, RaftError):
            overtaken = bool(batches) and batches[0].first_index != self.progress.first_index
            if self._take(batches) or overtaken:
                self.wake()

    def _take(self, batches: list[Batch]) -> bool:
        if not self.progress.suspended and batches and batches[0].first_index == self.progress.first_index:
            self.chunk = batches
            # Later entries may still be replaced.
            self.upcoming.extend(batch for batch in batches if batch.last_index <= self._commit_index)
        return bool(self.upcoming)

    def _expedite(self, index: LogIndex) -> None:
        """A caller waits for this entry, so do not wait for more entries to execute together."""
        if self._portion is not None and index <= self._commit_index:
            self.wake()

    def stop(self, cause: BaseException | None) -> None:
        """The node stops. End all calls."""
        if self._portion is not None:
            self._portion.cancel()
        self.calls.stop(cause)
        if self._threaded is not None:
            self._threaded.stop(cause)
