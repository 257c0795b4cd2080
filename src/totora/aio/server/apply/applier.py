"""`Applier`: executes committed entries on the state machine, in the order of the log, each once after a start.

    committed -> batches (from memory or storage) -> machine.apply -> results -> `calls`: their callers

A batch is executed as a whole before its results are returned, and so is a group of batches with effects. An entry or a
query of totora's own objects may continue over several slices (`machines.steps`). Nothing else uses the state machine
meanwhile, apart from slow queries on an earlier version of its rows (`threaded_queries`).
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from io import BytesIO
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, Protocol, TypeAlias, TypeVar, cast

from ....config import Settings
from ....core.batch import Batch, Kind
from ....core.rules import Rule
from ....core.skipping import skips_to
from ....core.version_numbers import PROGRAM_VERSION_MAX
from ....errors import (
    CommandFailed,
    ConfigurationError,
    DecodeFailed,
    LocalFailure,
    OutcomeUnknown,
    Overloaded,
    ProtocolError,
    RaftError,
    Unavailable,
)
from ....machines import nesting
from ....machines.effects.applying import EffectsApplier
from ....machines.effects.pages import apply_pages
from ....machines.effects.recorder import may_run_commands
from ....machines.effects.records import Effects, EffectsReader
from ....machines.local_failures import is_local
from ....machines.reuse import require_former_set_up
from ....machines.running import RUNNING, Moment, marked_steps
from ....machines.steps import Steps, Unfinished
from ....machines.stored_calls import name_of_command
from ....machines.timers import skip_timer
from ....ports import AnswerT_co, CallThreads, Clock, QueryT_contra, ResultT_co, Timer
from ....schema.depth import CALL_DEPTH_MAX, is_too_deep
from ....types import FAR_NS, LogIndex
from ....wire.results import encode_with_digests, encode_without_digests
from ...api.backend import Deliver
from ...api.execution import Execution
from ...system.rate_limit import RateLimiter
from .calls import Calls
from .local_machine import AnyLocalMachine, LocalMachine
from .long_calls import DECODING, LongCalls
from .migration import Migrator
from .notes import Digests
from .parked import Caller
from .query_scheduler import QueryScheduler
from .reading import LogReader
from .threaded_queries import Host

if TYPE_CHECKING:
    from ....machines.objects import Objects


PENDING_CALLS_MAX: Final = 65_536
"""The maximum number of commands and queries that wait for the state machine. A group that has begun may exceed it."""

SLICE_STEPS_MAX: Final = 1_024
SLICE_NS: Final = 5_000_000
"""A slice ends after this many entries or this time, whichever comes first. Then the event loop runs its other callbacks."""

SLOW_NS: Final = 100_000_000
"""A command or query is reported if it keeps the state machine busy for this time."""

WHOLE_MAX: Final = SLICE_STEPS_MAX
"""A batch with more entries is decoded in several steps."""

COPIED_BYTES_MAX: Final = 1_024
"""Up to this average size, a copy of an entry costs less than a `memoryview`, which the garbage collector tracks."""

PORTION: Final = 2_048
PORTION_NS: Final = 20_000_000
"""If no caller waits for them, entries are applied in groups of this size, or after this time, because that costs less for each
entry."""

CHUNK_BYTES: Final = 256 << 10
"""Batches are taken from memory in pieces of this size."""

WARN_EVERY_NS: Final = 60_000_000_000

T = TypeVar("T")

_Payload: TypeAlias = bytes | memoryview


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

    def noted(self, batch: Batch) -> None:
        """The state includes this entry of a leader, which may contain checksums."""
        ...


def _ignore(*_: object, **__: object) -> None:
    """Nobody observes this event."""


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What an applier needs from the node or the tool that runs it.

    guard: runs a slice of work, unless the node has stopped. settle: called with batches of calls before they are executed.
    on_applied: called with the last executed index after each slice that ends between two commands. Under steady load,
        more entries are always waiting.
    on_slow: gets the name and the duration of a slow command or query.
    must_decode: true if nothing has verified our entry type. An entry that does not decode may be our fault then, so
        it stops the node instead of being skipped.
    latest_version: the version at the end of the log, see `core.versions.may_have_older_members`.
    threads: None: all queries run on the event loop.
    read_time: returns the time for a query, in any thread; None: there are no queries.
    """

    reader: LogReader
    clock: Clock
    guard: Callable[[Callable[[], None]], None]
    settle: Callable[[Sequence[Batch]], None] = _ignore
    on_applied: Callable[[LogIndex], None] = _ignore
    on_slow: Callable[[str, int], None] = _ignore
    log: Callable[..., None] = _ignore
    must_decode: Callable[[], bool] = lambda: False
    latest_version: Callable[[], int] = lambda: PROGRAM_VERSION_MAX
    threads: CallThreads | None = None
    read_time: Callable[[], int] | None = None


class Applier(Generic[T, ResultT_co, QueryT_contra, AnswerT_co]):
    """The state machine of one node. It starts empty or with a snapshot, and executes the log from there on.

    The state always is the result of a prefix of the committed log: no entry is left out, repeated, or executed before
    it is committed. This is all that makes replicas equal. So an error that other nodes may not get, such as a lack of
    memory, stops the node instead of becoming the result of a command.

    Work is cut into slices, so that heartbeats leave in time, but nobody may see the state in the middle of an
    operation. Queries wait while a command is unfinished, snapshots begin only between batches (`at`), and nothing runs
    while another thread restores the state (`suspend`). Otherwise a caller could get, or a file could keep, a state
    that no prefix of the log has.

    command_index: the last command that it has executed.
    changed_index: the last entry that may have changed the state, other than by renewing leases.
    replayed_index: the last command or migration that it has executed although it is older than this start.
    restored_index: the entry after which it has begun.
    former_index: the highest index that it had before a restore. No caller sees an older state, even with a stale read.
    chunk: the batches that were loaded last. upcoming: those that it has not begun.
    machine, signature, program, takes_snapshots, time, state: those of `local`.
    refusal: why calls are refused; None: they are not.
    is_unusable: the state lacks the effect of deleted code or of a migration. Until it is replaced, commands and
        migrations are left out, because they may never end on such a state.
    """

    def __init__(
        self,
        local: LocalMachine[T, ResultT_co, QueryT_contra, AnswerT_co],
        around: Surroundings,
        settings: Settings,
    ) -> None:
        self.local: Final = local
        self.machine, self.signature, self.program = local.machine, local.signature, local.program
        self.takes_snapshots, self.time, self.state = local.takes_snapshots, local.time, local.state
        self._around, self._clock = around, around.clock
        self._skipped = frozenset(settings.skip_entries)
        self._slice_steps, self._whole_count, self._portion_count, self._chunk_bytes = map(
            settings.threshold, (SLICE_STEPS_MAX, WHOLE_MAX, PORTION, CHUNK_BYTES)
        )
        objects = local.machine if local.signature.has_objects else None
        self._start_command: Callable[[T], object] = getattr(objects, "start_command", local.machine.apply)
        self._effects: Final = EffectsReader()
        self._recorded: Iterator[Effects | _Payload] | None = None
        """The rest of a batch that has effects: those of each call, or the call itself if every node executes it."""
        self._group: Sequence[Batch] = ()
        """The batches that are applied together, because all their calls have effects. Empty: there is a single other batch."""
        self._apply_effects: Final = (
            _ignore if local.objects is None else _effects_applier(local, local.objects)
        )
        self._run = Execution(self.warn, around.latest_version)
        self._run.group = local.objects
        self._turn = partial(around.guard, self._slice)
        self.calls = Calls(lambda name: self.warn("wake_missed", object=name))
        self.long_calls: Final = LongCalls(local, self._clock, lambda: self.applied_index)
        host = Host(
            self._clock,
            around.guard,
            around.log,
            self._readable_index,
            self.wake,
            self._report_if_slow,
            around.read_time,
        )
        self.queries: Final = QueryScheduler(
            local, self.calls, around.threads, host, self._slice_steps, SLICE_NS, self.long_calls
        )
        self._threaded: Final = self.queries.threaded
        self.migrator: Final = Migrator(local, around.log, self._report_replay)
        self.digests = Digests()
        self.command_index = self.changed_index = self.replayed_index = self.restored_index = 0
        self.batch_count = self.former_index = self.restore_count = 0
        self._quiet_until_ns = 0
        """Nothing expires before this age, if the last commands were renewals. Otherwise 0."""
        self.chunk: Sequence[Batch] = ()
        # Committed batches that are loaded but not started. A restore clears them, because the snapshot may
        # contain them already.
        self.upcoming: deque[Batch] = deque()
        self.refusal: str | None = None
        self.is_unusable = False
        self._observer: ApplyObserver | None = None
        self._is_replaying = True
        self._pauses = 0
        self._is_held = self._is_in_batch = False
        self._last_index: LogIndex = 0
        """Where the current batch or group ends. 0: its length is checked when its entries run out."""
        self._commit_index: LogIndex = 0
        self._payloads: Iterator[_Payload] = iter(())
        self._first_index: LogIndex = 1
        """Of the current batch, or of the next one; its entries with an outcome are applied."""
        self._outcomes: list[object] = []
        self._unfinished: Steps[None] | None = None
        """The rest of a command, or of the beginning of a batch. The state is not consistent until it ends."""
        self._until_ns = 0
        self._scheduled = False
        self._portion: Timer | None = None
        self._loading = False
        self._suspended = 0
        """The number of snapshots that another thread has yet to restore."""
        self._on_replaced: Callable[[], None] | None = None
        """See `lend`; None: the state machine is not lent."""
        self._due: list[tuple[LogIndex, Callable[[], None], Callable[[Batch], None]]] = []
        self._logged = RateLimiter(WARN_EVERY_NS)

    def start(self, applied_index: LogIndex, observer: ApplyObserver | None = None) -> None:
        """The state contains the entries up to `applied_index`. Execute the later ones when they are committed."""
        self._observer = observer
        self.time.start(self._clock, self._around.log, self._run if self.signature.has_objects else None)
        self.migrator.begin()
        self._first_index, self.restored_index = applied_index + 1, applied_index

    @property
    def migrated_index(self) -> LogIndex:
        return self.migrator.migrated_index

    @property
    def is_between_batches(self) -> bool:
        is_unfinished = self._is_in_batch or self._unfinished or self._effects.is_waiting
        return not (is_unfinished or self._suspended or self.migrator.tried)

    @property
    def is_in_replay(self) -> bool:
        """Whether it executes the commands of a batch that is older than this start of the node."""
        return self.replayed_index >= self._first_index

    @property
    def is_restoring(self) -> bool:
        """Whether another thread uses the state machine."""
        return self._suspended > 0

    @property
    def applied_index(self) -> LogIndex:
        """The last entry that the state machine has executed."""
        return self._first_index - 1 + len(self._outcomes)

    def _readable_index(self) -> LogIndex:
        return 0 if self._suspended else self.applied_index

    # -- snapshots

    def at(
        self, index: LogIndex, begin: Callable[[], None], on_later: Callable[[Batch], None] = _ignore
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
        self._suspended += 1
        self.pause()

    def take_back(self) -> None:
        """The state is as it was, or has the migrations of `Migrator.tried`."""
        self._on_replaced = None
        self._suspended -= 1
        self.resume()
        self.calls.parked.wake_all()
        self._release()

    def suspend(self) -> None:
        """Execute and answer nothing until `restored`, because another thread uses the state machine."""
        if (on_replaced := self._on_replaced) is not None:
            self._on_replaced, self._suspended = None, self._suspended - 1
            self.resume()
            on_replaced()
        self._suspended += 1
        self.former_index = max(self.former_index, self.applied_index)
        if self._threaded is not None:
            self._threaded.state_replaced(self.former_index)
        self.calls.state_replaced(self.former_index)
        self.restore_count += 1
        self._effects.clear()
        self._recorded, self._group = None, ()
        self.upcoming.clear()
        self._unfinished = self.queries.runner.unfinished = self.long_calls.command = None
        self._payloads = iter(())

    def restored(self, index: LogIndex) -> None:
        """The state contains the entries up to `index`."""
        self._suspended -= 1
        if self._suspended:
            return
        self._first_index, self._outcomes = index + 1, []
        self.command_index = self.changed_index = self.replayed_index = self._quiet_until_ns = 0
        self.restored_index, self._is_in_batch, self._run.moment = index, False, None
        self.is_unusable = False
        self.digests.restart()
        self.time.begin()
        self.migrator.begin()
        if self._observer is not None:
            self._observer.restored()
        self._release()

    # -- the log

    def committed(self, commit_index: LogIndex, *, is_urgent: bool = True) -> None:
        """is_urgent: callers on this node wait for these entries."""
        self._commit_index = commit_index
        if is_urgent or self.calls.count or commit_index >= self._first_index + self._portion_count:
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
        if self._suspended:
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
        if self._has_queries and self._unfinished is None:
            self.queries.answer()
        self._scheduled = False
        self.queries.end_slice()
        if not is_idle or self._has_queries:
            self.wake()
        if self._unfinished is None and not self._pauses and not self._suspended:
            self._around.on_applied(self.applied_index)

    @property
    def _has_queries(self) -> bool:
        return self.queries.has_ready and not self._suspended

    def _execute_entries(self) -> bool:
        """Execute entries for one slice. Returns whether there is nothing more to do."""
        if self._threaded is not None and self._threaded.slow:
            has_work = self._due or self._first_index <= self._commit_index
            if not (has_work and self._threaded.may_change_state()):
                return True
        self._until_ns = self._clock.awake_ns() + SLICE_NS
        left, continued = self._slice_steps, self._unfinished
        while done := self._step(left):
            left -= done
            if not left or self._clock.awake_ns() >= self._until_ns:
                return False
            if continued and self._unfinished is None:  # Queries go before the next long command.
                return False
        return True

    def _step(self, steps: int) -> int:
        """Execute some entries of a batch, or begin the next one. Returns the number of steps; 0: nothing can be done now."""
        if self.queries.runner.unfinished is not None:  # The rest of the slice belongs to that query.
            return steps
        if self._unfinished is not None:
            self._advance(self._unfinished)
            return 1
        if self._is_in_batch:
            return self._continue_batch(steps)
        # After a trial, the state is one entry ahead of its index, so it must not be saved.
        if self._due and not self._pauses and self.is_between_batches and self._call_due():
            return 1
        if self._pauses or not (self.upcoming or self._refill()):
            return 0
        batch = self.upcoming.popleft()
        if batch.kind == Kind.EFFECTS or self._effects.is_waiting:
            self._read_effects(batch)
            if self._effects.pages and self.local.objects is not None and not self.is_unusable:
                self._advance(self._take_pages(self.local.objects, batch))
                return 1
        if batch.kind == Kind.EFFECTS:
            self._pass_effects(batch)
        elif batch.kind != Kind.ENTRIES:
            self._advance(self._pass_internal(batch))
        elif self._must_enter(batch) or self._ends_agreement(batch):
            self._advance(self._enter_commands(batch))
        else:  # The leader has appended it together with the previous one, so there is nothing to prepare.
            self._begin_commands(batch)
            return self._continue_batch(steps)
        return 1

    def _must_enter(self, batch: Batch) -> bool:
        return batch.rules != self._run.rules or self.migrator.is_due(batch) or not self.time.is_at(batch)

    def _ends_agreement(self, batch: Batch) -> bool:
        """If every node executes a command of the user, the stored values may get other types."""
        if self._recorded is not None or (objects := self.local.objects) is None or not objects.agreed:
            return False
        return may_run_commands(objects, batch)

    def _take_pages(self, objects: Objects, batch: Batch) -> Steps[None]:
        """Apply the pages that end with this batch of effects. A type among them may need many steps."""
        yield from apply_pages(objects, self._effects.pages)
        self.changed_index = batch.last_index
        self._pass_effects(batch)

    def _pass_effects(self, batch: Batch) -> None:
        """The leader has given this batch the version and the rules of the previous one."""
        self._first_index += 1
        self.calls.reached(batch.last_index)

    def _read_effects(self, batch: Batch) -> None:
        for index, _, on_later in self._due:
            if index < batch.first_index and self._effects.is_waiting:
                on_later(batch)
        self.migrator.recorded = self._effects.of_migrations(batch)
        try:
            effects = self._effects.read(batch)
        except ValueError as error:
            raise RuntimeError(f"the effects at entry {batch.first_index} are damaged") from error
        if effects is not None and None in effects:
            calls = zip(effects, batch.each_payload(), strict=True)
            self._recorded = (each or call for each, call in calls)
        elif effects is not None:
            # Whoever waits for an index must learn of each later batch.
            later, more = ([], []) if self._due else self._effects.read_group(self.upcoming)
            self._group = [batch, *later]
            self._recorded = self._with_moments(self._group, iter(effects + more))

    def _with_moments(self, batches: Sequence[Batch], effects: Iterator[Any]) -> Iterator[Effects]:
        """Nodes form different groups. So a timer of totora's own objects, which each node executes, must see its own batch."""
        age_ns = self.time.age_ns
        for batch in batches:
            self._run.moment = Moment(batch, age_ns)
            yield from islice(effects, batch.count)

    def _continue_batch(self, steps: int) -> int:
        """Execute at most this many entries, or end the batch. Returns the number of steps."""
        outcomes = self._outcomes
        before = len(outcomes)
        try:
            if self._recorded is None:
                self._apply(islice(self._payloads, steps))
            else:
                self._apply_recorded(islice(self._recorded, steps))
        except ProtocolError as error:
            raise RuntimeError(f"a committed batch is damaged after entry {self.applied_index}") from error
        done = len(outcomes) - before + bool(self._unfinished)
        is_complete = not done or self._first_index + len(outcomes) - 1 == self._last_index
        if outcomes and self._unfinished is None and is_complete:
            self._end_batch(outcomes)
            return done or 1
        return done

    def _advance(self, steps: Steps[None]) -> None:
        """Run up to the next `yield`, which follows a whole step (`marked_steps`)."""
        self._unfinished = steps
        if next(steps, None) is None:
            self._unfinished = None

    def _call_due(self) -> bool:
        """Call one of the functions that `at` has got, if its entry is reached."""
        due = next((due for due in self._due if due[0] <= self.applied_index), None)
        if due is not None:
            self._due.remove(due)
            due[1]()
        return due is not None

    def _enter(self, batch: Batch) -> Steps[None]:
        """Give the state machine the rules, the version and the time of a batch."""
        if batch.rules != self._run.rules:
            self._run.rules = batch.rules
            if batch.first_index == 1:
                self.time.use_version(self.time.version)  # The initial state may depend on the rules.
        if batch.first_index == 1 and batch.rules < Rule.OWN_VIEWS and self.local.objects is not None:
            require_former_set_up(self.local.objects.objects.values())
        if self.migrator.is_due(batch):
            yield from self._upgrade(batch)
        began_ns = self._clock.now_ns()
        if (yield from self.time.follow_in_steps(batch)):
            self._report_if_slow("pass_time", began_ns)
            if self.calls.parked:
                self.calls.parked.changed()

    def _enter_commands(self, batch: Batch) -> Steps[None]:
        if self._must_enter(batch):
            yield from self._enter(batch)
        if self.local.objects is not None and self._ends_agreement(batch):
            yield from self.local.objects.end_agreement()
        self._begin_commands(batch)

    def _begin_commands(self, batch: Batch) -> None:
        self._around.settle(self._group or (batch,))
        self._is_in_batch = True
        if self._group:
            self._last_index = self._group[-1].last_index
            return
        self._run.moment = Moment(batch, self.time.age_ns)
        self._last_index = batch.last_index if batch.count == 1 else 0
        if self._recorded is None:
            self._payloads = _payloads_of(batch) if batch.count <= self._whole_count else batch.each_payload()
            self._report_replay(batch)

    def _report_replay(self, batch: Batch) -> None:
        """The code of the user runs for this batch, which may be older than this start."""
        if self._is_replaying and self._observer is not None:
            self._is_replaying = self._observer.is_old(batch)
            if self._is_replaying:
                self.replayed_index = batch.last_index
                self._observer.replaying()

    def _pass_internal(self, batch: Batch) -> Steps[None]:
        """Pass a batch of a leader. It has no commands, but something may expire, and a query may wait for it."""
        deadline_ns = self.time.next_deadline()
        yield from self._enter(batch)
        if deadline_ns is not None and deadline_ns <= self.time.age_ns:
            self.changed_index = batch.last_index
        self._first_index = batch.last_index + 1
        if skips_to(batch) == self._first_index:
            self.digests.restart()
            self.time.skip_numbers(self._first_index)
            self.calls.parked.wake_all()
            self.changed_index = batch.last_index
        self.migrator.noted(batch)
        if self._observer is not None:
            self._observer.noted(batch)
        self.calls.reached(batch.last_index)

    def _upgrade(self, batch: Batch) -> Steps[None]:
        """From this batch on, every node uses another version of the state machine."""
        try:
            if (yield from self.migrator.upgrade(batch, may_migrate=not self.is_unusable)):
                self.changed_index = batch.last_index
        except ConfigurationError as error:
            if self._observer is None:  # No member can supply the state.
                raise
            self._observer.cannot_execute(batch, error)
            self.is_unusable = True
        self.calls.parked.wake_all()

    def _apply(self, payloads: Iterable[_Payload]) -> None:
        """The work for each entry. Everything that can be done once for a batch is done elsewhere."""
        read, apply = (
            self.migrator.commands.read,
            self._apply_unless_skipped if self._skipped else self._start_command,
        )
        if self.is_unusable:
            apply = _leave_out
        awake_ns, until_ns = self._clock.awake_ns, self._until_ns
        done, outer, long_calls = self._outcomes.append, sys.exception(), self.long_calls
        run = self._run if self.signature.has_objects else None
        has_limit = run is not None and run.rules >= Rule.DEPTH_LIMIT
        shallow_bytes = CALL_DEPTH_MAX if has_limit else sys.maxsize
        if run is not None:
            RUNNING[run] = None
        try:
            for payload in payloads:
                try:
                    # Before it is decoded, which may fail on some versions of Python only.
                    if len(payload) > shallow_bytes and is_too_deep(payload, CALL_DEPTH_MAX):
                        done(self._too_deep())
                    else:
                        long_calls.command = DECODING
                        long_calls.command = command = read(payload)
                        done(apply(command))
                except Unfinished as unfinished:
                    self._unfinished = self._finish_command(payload, unfinished.steps, outer)
                    return
                except BaseException as error:
                    done(self._failed(payload, error, outer))
                if awake_ns() >= until_ns:
                    if (duration_ns := awake_ns() - until_ns + SLICE_NS) >= SLOW_NS:
                        self._around.on_slow(self.name_of(payload), duration_ns)
                    return
        finally:
            if self._unfinished is None:
                long_calls.command = None
            if run is not None:
                del RUNNING[run]

    def _apply_recorded(self, entries: Iterable[Effects | _Payload]) -> None:
        """Like `_apply`, for calls with effects. An error stops the node, because the leader has decided their outcomes."""
        for entry in entries:
            if not isinstance(entry, Effects):
                self._apply((entry,))
            elif self.is_unusable:
                self._outcomes.append(None)
            else:
                if (
                    self._skipped and self.applied_index + 1 in self._skipped
                ):  # Later effects depend on these.
                    self._around.log("warning", "command_not_skipped", index=self.applied_index + 1)
                RUNNING[self._run] = None
                try:
                    self._outcomes.append(self._apply_effects(entry))
                except Unfinished as unfinished:
                    self._unfinished = self._finish_effects(unfinished.steps)
                finally:
                    del RUNNING[self._run]
            if self._unfinished is not None or self._clock.awake_ns() >= self._until_ns:
                return

    def _finish_effects(self, steps: Steps[object]) -> Steps[None]:
        self._outcomes.append((yield from marked_steps(self._run, steps)))

    def _too_deep(self) -> CommandFailed:
        return CommandFailed(self.applied_index + 1, nesting.refusal(self.local.objects, "an argument"))

    def _finish_command(
        self, payload: _Payload, steps: Steps[object], outer: BaseException | None
    ) -> Steps[None]:
        began_ns = self._clock.now_ns()
        try:
            outcome = yield from marked_steps(self._run, steps)
        except Exception as error:
            outcome = self._failed(payload, error, outer)
        self._outcomes.append(outcome)
        self.long_calls.command = None
        self._report_if_slow(self.name_of(payload), began_ns)

    def _report_if_slow(self, name: str, began_ns: int) -> None:
        if (duration_ns := self._clock.now_ns() - began_ns) >= SLOW_NS:
            self._around.on_slow(name, duration_ns)
            if self._threaded is not None:
                self._threaded.took_long(name)

    def _apply_unless_skipped(self, command: T) -> object:
        if self.applied_index + 1 in self._skipped:
            self._around.log("warning", "command_skipped", index=self.applied_index + 1)
            if self.signature.has_objects:
                skip_timer(cast("Objects", self.machine).objects, command)
            raise RuntimeError("the command was not executed, because it is in Settings.skip_entries")
        return self._start_command(command)

    def name_of(self, payload: _Payload) -> str:
        """The name of a command, without its arguments."""
        try:
            return name_of_command(self.local.codec.decode(payload))
        except (ValueError, MemoryError):
            return "unknown command"

    def warn(
        self, event: str, level: str = "warning", details: dict[str, object] | None = None, /, **fields: str
    ) -> None:
        """Log an event, unless it was just logged with these fields. details: further fields."""
        if self._logged.allows((event, *fields.values()), self._clock.now_ns()):
            self._around.log(level, event, **fields, **details or {}, index=self.applied_index + 1)

    def _fail_locally(self, index: LogIndex, name: str, error: BaseException) -> NoReturn:
        """Stop the node, because other nodes may not get this error."""
        self._around.log("error", "local_failure", index=index, command=name, cause=type(error).__name__)
        note = f"in entry {index} ({name}); if it stops every node, see Settings.skip_entries"
        if not isinstance(
            error, Exception | SystemExit | KeyboardInterrupt
        ):  # The event loop would ignore it.
            raise LocalFailure(f"{type(error).__name__} {note}") from error
        error.add_note(note)
        raise error

    def _failed(self, payload: _Payload, error: BaseException, outer: BaseException | None) -> RaftError:
        """The outcome of a command that has raised an error. outer: see `is_local`."""
        index = self.applied_index + 1
        if not isinstance(error, Exception) or is_local(error, self.migrator.rules, outer):
            self._fail_locally(index, self.name_of(payload), error)
        try:
            self.migrator.commands.decode(payload)
        except ValueError as wrong:
            if self._around.must_decode():
                raise ConfigurationError(
                    f"this node has another entry type than its cluster: entry {index}: "
                    f"{self.local.codec.explain_payload(payload, wrong)}"
                ) from wrong
            # A client process may send anything. All members have this entry type, so all of them pass it over.
            if self._logged.allows("not decoded", self._clock.now_ns()):
                self._around.log("warning", "entry_passed_over", index=index)
            return DecodeFailed(index, str(wrong))
        return CommandFailed(index, error)

    def _end_batch(self, outcomes: list[object]) -> None:
        first_index, group, moment = self._first_index, self._group, self._run.moment
        self._first_index, self._outcomes = first_index + len(outcomes), []
        self.command_index = self._first_index - 1
        self.batch_count += len(group) or 1
        if not group and moment is not None and moment.renewals == len(outcomes):
            self._end_renewals()
        else:
            self.changed_index, self._quiet_until_ns = self.command_index, 0
        self._is_in_batch, self._run.moment, self._recorded, self._group = False, None, None, ()
        if group:
            self._return_recorded(group, outcomes)
        else:
            self._return_executed(first_index, outcomes)
        self.calls.reached(self._first_index - 1)
        if self.calls.parked:
            self.calls.parked.changed()

    def _return_recorded(self, group: Sequence[Batch], outcomes: list[object]) -> None:
        """All nodes have the leader's results, so there are no digests to compare. Each keeps them for a repeated request."""
        first_index, kept, calls = group[0].first_index, self.state.kept, self.calls
        self.digests.applied(first_index, bytes(len(outcomes)))
        own = [
            outcomes[batch.first_index - first_index : batch.last_index - first_index + 1] for batch in group
        ]
        for batch, each in zip(group, own, strict=True):
            kept.add(batch.first_index, encode_without_digests(each))
        if calls.count:
            for batch, each in zip(group, own, strict=True):
                calls.applied(batch.first_index, each)

    def _return_executed(self, first_index: LogIndex, outcomes: list[object]) -> None:
        try:
            results, digests = encode_with_digests(
                outcomes,
                has_arguments=self.migrator.rules < Rule.COMPARE_ERROR_TYPES,
                is_canonical=self.migrator.rules >= Rule.MARKS,
            )
        except MemoryError as error:
            self._fail_locally(first_index, f"the results up to entry {self.command_index}", error)
        self.state.kept.add(first_index, results)
        self.digests.applied(first_index, digests)
        if self._run.has_omitted_result:
            self._run.has_omitted_result = False
            self.digests.restart()
        self.calls.applied(first_index, outcomes)

    def _end_renewals(self) -> None:
        """A batch of renewals counts as a change only if something may have expired before it."""
        if self.time.age_ns >= self._quiet_until_ns:
            self.changed_index = self.command_index
        deadline_ns = self.time.next_deadline()
        self._quiet_until_ns = FAR_NS if deadline_ns is None else deadline_ns

    def _refill(self) -> bool:
        start = self._first_index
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
            overtaken = bool(batches) and batches[0].first_index != self._first_index
            if self._take(batches) or overtaken:
                self.wake()

    def _take(self, batches: list[Batch]) -> bool:
        if not self._suspended and batches and batches[0].first_index == self._first_index:
            self.chunk = batches
            # Later entries may still be replaced.
            self.upcoming.extend(batch for batch in batches if batch.last_index <= self._commit_index)
        return bool(self.upcoming)

    # -- calls

    def gate(self, *, refusal: str | None, is_held: bool) -> None:
        """Refuse all calls for a reason, or let them wait, because the state is in doubt. Commands are still executed."""
        self.refusal, self._is_held = refusal, is_held
        if refusal is not None:
            self.calls.refuse(refusal, lambda: Unavailable(refusal))
            if self._threaded is not None:
                self._threaded.refuse(lambda: Unavailable(refusal))
        if is_held:
            self.calls.hold()
        elif self.calls.is_held:
            self._release()

    def _release(self) -> None:
        if not self._is_held and not self._suspended:
            self.calls.release(self._first_index - 1, self._remembered)
        self.wake()

    def admit(self) -> None:
        """Called before each command or query. Raises Overloaded, Unavailable."""
        if self.refusal is not None:
            raise Unavailable(self.refusal)
        if self.calls.count >= PENDING_CALLS_MAX:
            raise Overloaded(PENDING_CALLS_MAX, "commands and queries")

    def await_results(self, index: LogIndex, count: int, deadline_ns: int, deliver: Deliver) -> None:
        """The results of `count` committed commands from `index` on; 0: of the whole batch that begins there.

        They belong to one batch. `deliver` is called once, possibly at once.
        """
        if self.refusal is not None:
            deliver(OutcomeUnknown(f"committed at {index}; {self.refusal}"))
        elif index < self._first_index and not self.calls.is_held:
            deliver(self._remembered(index, count))
        else:
            self.calls.await_results(index, count, deadline_ns, deliver)
            self._expedite(index)

    def _remembered(self, index: LogIndex, count: int) -> Sequence[object] | RaftError:
        found = self.state.kept.find(index, count, self.signature.packages)
        return OutcomeUnknown(f"applied at {index}; its result is not kept") if found is None else found

    def query(
        self,
        index: LogIndex,
        query: QueryT_contra,
        deadline_ns: int,
        respond: Callable[[Any], None],
        caller: Caller | None = None,
    ) -> None:
        """Answer a query once the entries up to `index` are executed. `respond` gets the answer or a RaftError once."""
        index = max(index, self.former_index)
        if self.refusal is not None:
            respond(Unavailable(self.refusal))
        elif index <= self.applied_index and not self._suspended and not self._is_held:
            self.queries.ask_soon(index, query, deadline_ns, respond, caller, self._unfinished is not None)
            if self.calls.ready:
                self.wake()
        else:
            self.queries.ask_later(index, query, deadline_ns, respond, caller)
            self._expedite(index)

    def _expedite(self, index: LogIndex) -> None:
        """A caller waits for this entry, so do not wait for more entries to execute together."""
        if self._portion is not None and index <= self._commit_index:
            self.wake()

    # -- time, and the end

    def expire(self, now: int) -> None:
        """End all calls whose deadline has passed."""
        self.calls.expire(now, self.applied_index)
        if self.calls.ready:
            self.wake()

    def stop(self, cause: BaseException | None) -> None:
        """The node stops. End all calls."""
        if self._portion is not None:
            self._portion.cancel()
        self.calls.stop(cause)
        if self._threaded is not None:
            self._threaded.stop(cause)


AnyApplier: TypeAlias = Applier[Any, Any, Any, Any]


def _effects_applier(local: AnyLocalMachine, objects: Objects) -> Callable[[Effects], object]:
    """The simulator wraps the machine, and checks what it applies."""
    start, around = EffectsApplier(objects).start, getattr(local.machine, "around_effects", None)
    return start if around is None else partial(around, start)


def _leave_out(command: object) -> None:
    """No caller gets this result: calls wait until the state is replaced, or the node stops."""


def _payloads_of(batch: Batch) -> Iterator[_Payload]:
    """The entries of a batch: copies if they are short, and otherwise views."""
    if batch.size_bytes > batch.count * COPIED_BYTES_MAX:
        return iter(batch.payloads())
    if batch.count == 1:
        return iter((batch.only_payload(),))
    offset, lengths = batch.payload_layout()
    stream = BytesIO(batch.data)  # It shares the bytes.
    stream.seek(offset)
    return map(stream.read, lengths)
