"""`Applier`: executes committed entries on the state machine, in the order of the log, each once after a start.

    committed -> batches (from memory or storage) -> machine.apply -> results -> `calls`: their callers

A batch is executed as a whole before its results are returned. An entry or a query of totora's own
objects may continue over several slices (`machines.steps`). Nothing else uses the state machine meanwhile.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from io import BytesIO
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, Protocol, TypeAlias, TypeVar, cast

from ....config import Settings
from ....core.batch import Batch, Kind
from ....core.rules import Rule
from ....core.skipping import skips_to
from ....core.version_numbers import joined, library_version, program_of
from ....errors import (
    CommandFailed,
    ConfigurationError,
    DecodeFailed,
    InvalidRequest,
    LocalFailure,
    OutcomeUnknown,
    Overloaded,
    ProtocolError,
    RaftError,
    Unavailable,
)
from ....machines.local_failures import is_local
from ....machines.running import RUNNING, Moment, marked_steps
from ....machines.signature import Signature
from ....machines.steps import Steps, Unfinished
from ....machines.stored_calls import name_of_command
from ....machines.timers import skip_timer
from ....ports import AnswerT_co, Clock, QueryT_contra, ResultT_co, SnapshotMachine, StateMachine, Timer
from ....types import LogIndex
from ....wire.entries import EntryCodec
from ....wire.results import encode_with_digests
from ...api.backend import Deliver
from ...api.execution import Execution, marked
from ...system.rate_limit import RateLimiter
from ...user_code.program import fingerprint_of
from .calls import Calls
from .machine_state import MachineState
from .notes import Digests
from .parked import Query
from .query_runner import QueryRunner
from .reading import LogReader
from .timekeeping import MachineTime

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
entry (docs/performance.md)."""

CHUNK_BYTES: Final = 256 << 10
"""Batches are taken from memory in pieces of this size."""

WARN_EVERY_NS: Final = 60_000_000_000

MIGRATION_DRAWS: Final = 1 << 64
"""Migrations get other random numbers than the commands of the same batch."""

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


class Applier(Generic[T, ResultT_co, QueryT_contra, AnswerT_co]):
    """The state machine of one node. It starts empty or with a snapshot, and executes the log from there on.

    command_index: the last command that it has executed. changed_index: the last entry that may have changed the state.
    replayed_index: the last command or migration that it has executed although it is older than this start.
    restored_index: the entry after which it has begun. migrated_index: the last one at which it has run a migration.
    chunk: the batches that were loaded last. upcoming: those that it has not begun.
    state: saves and restores it.
    refusal: why calls are refused; None: they are not.
    is_unusable: the state lacks the effect of deleted code or of a migration. Until it is replaced, commands and
        migrations are left out, because they may never end on such a state.
    on_slow: gets the name and the duration of a slow command or query.
    """

    def __init__(
        self,
        machine: StateMachine[T, ResultT_co, QueryT_contra, AnswerT_co],
        codec: EntryCodec[T],
        signature: Signature,
        settings: Settings | None = None,
    ) -> None:
        self._settings = settings = settings or Settings()
        self._skipped = frozenset(settings.skip_entries)
        self._slice_steps, self._whole_count, self._portion_count, self._chunk_bytes = map(
            settings.threshold, (SLICE_STEPS_MAX, WHOLE_MAX, PORTION, CHUNK_BYTES)
        )
        self.machine = machine
        objects = machine if signature.has_objects else None
        self._start_command: Callable[[T], object] = getattr(objects, "start_command", machine.apply)
        self.on_slow: Callable[[str, int], None] = lambda name, duration_ns: None
        self.program: Final = fingerprint_of(signature.classes)
        self.takes_snapshots: Final = isinstance(machine, SnapshotMachine)
        self._codec = codec
        self.signature = signature
        self._commands = codec.of_version(1)
        """As the version in force knows them."""
        self._rules = 0
        """Of the batch that was applied last."""
        self._queries: EntryCodec[Any] | None = None
        self.calls = Calls(lambda name: self._warn("wake_missed", object=name))
        self.time = MachineTime(machine, has_objects=signature.has_objects)
        self.state: Final = MachineState(machine, codec, signature, self.time, self.program)
        self.digests = Digests()
        self.must_decode = False
        """Whether members and clients have other types than this node is not sure: an entry that it cannot decode stops it."""
        self.runs_timers = True
        """False: as the leader, this node leaves timers pending."""
        self.command_index = self.changed_index = self.replayed_index = self.restored_index = 0
        self.migrated_index = self.batch_count = 0
        self.chunk: Sequence[Batch] = ()
        self.refusal: str | None = None
        self.is_unusable = False
        self.listener: ApplyObserver | None = None
        self._is_replaying = True
        self._pauses = 0
        self._is_held = self._is_in_batch = False
        self._commit_index: LogIndex = 0
        self.upcoming: deque[Batch] = deque()
        self._payloads: Iterator[_Payload] = iter(())
        self._first_index: LogIndex = 1
        """Of the current batch, or of the next one; its entries with an outcome are applied."""
        self._outcomes: list[object] = []
        self._unfinished: Steps[None] | None = None
        """The rest of a command, or of the beginning of a batch. The state is not consistent until it ends."""
        self._until_ns = 0
        self._asked_ns = 0
        """The time that queries have taken since the last slice."""
        self._scheduled = False
        self._portion: Timer | None = None
        self._loading = False
        self._suspended = 0
        """The number of snapshots that another thread has yet to restore."""
        self._due: list[tuple[LogIndex, Callable[[], None]]] = []
        self._logged = RateLimiter(WARN_EVERY_NS)
        self._reader: LogReader
        self._run: Execution
        self._query_runner: QueryRunner
        self._clock: Clock
        self._turn: Callable[[], None]
        self._settle: Callable[[Batch], None]
        self._on_idle: Callable[[LogIndex], None]
        self._log: Callable[..., None]

    def start(
        self,
        reader: LogReader,
        clock: Clock,
        guard: Callable[[Callable[[], None]], None],
        settle: Callable[[Batch], None],
        on_idle: Callable[[LogIndex], None],
        log: Callable[..., None],
        applied_index: LogIndex = 0,
    ) -> None:
        """The log is open, and the state contains the entries up to `applied_index`.

        guard: runs a slice of work, unless the node has stopped. settle: called with each batch before it is executed.
        on_idle: called with the last index whenever everything is executed.
        """
        self._reader, self._clock, self._settle = reader, clock, settle
        self._turn = partial(guard, self._slice)
        self._on_idle, self._log = on_idle, log
        self._run = Execution(self._warn)
        self._query_runner = QueryRunner(self.machine, self.signature, clock, self._report_if_slow)
        self.time.start(clock, log, self._run if self.signature.has_objects else None)
        self._know_version()
        self._first_index, self.restored_index = applied_index + 1, applied_index

    @property
    def is_between_batches(self) -> bool:
        return not (self._is_in_batch or self._unfinished or self._suspended)

    @property
    def is_restoring(self) -> bool:
        """Whether another thread uses the state machine."""
        return self._suspended > 0

    @property
    def applied_index(self) -> LogIndex:
        """The last entry that the state machine has executed."""
        return self._first_index - 1 + len(self._outcomes)

    # -- snapshots

    def duplicate(self) -> AnyApplier:
        """Another applier for the same state machine, for use before this one starts."""
        return Applier(self.machine, self._codec, self.signature, self._settings)

    def at(self, index: LogIndex, begin: Callable[[], None]) -> None:
        """Call `begin` between two batches, as soon as the entries up to `index` are executed."""
        self._due.append((index, begin))
        self.wake()

    def pause(self) -> None:
        """Begin no batch until `resume`. Queries continue."""
        self._pauses += 1

    def resume(self) -> None:
        self._pauses -= 1
        self.wake()

    def suspend(self) -> None:
        """Execute and answer nothing until `restored`, because another thread uses the state machine."""
        self._suspended += 1
        self.calls.drop_results()
        self.upcoming.clear()
        self._unfinished = self._query_runner.unfinished = None
        self._payloads = iter(())

    def restored(self, index: LogIndex) -> None:
        """The state contains the entries up to `index`."""
        self._suspended -= 1
        if self._suspended:
            return
        self._first_index, self._outcomes = index + 1, []
        self.command_index = self.changed_index = self.replayed_index = self.migrated_index = 0
        self.restored_index, self._is_in_batch, self._run.moment = index, False, None
        self.is_unusable = False
        self.digests.restart()
        self.time.begin()
        self._know_version()
        if self.listener is not None:
            self.listener.restored()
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
            self._query_runner.drop()
        is_idle = self._execute_entries()
        if self._has_queries and self._unfinished is None:
            self._answer_queries()
        self._scheduled, self._asked_ns = False, 0
        if not is_idle or self._has_queries:
            self.wake()
        if is_idle and not self._pauses:
            self._on_idle(self.applied_index)

    @property
    def _has_queries(self) -> bool:
        return bool(self.calls.ready) and not self.calls.is_held and not self._suspended

    def _execute_entries(self) -> bool:
        """Execute entries for one slice. Returns whether there is nothing more to do."""
        self._until_ns = self._clock.awake_ns() + SLICE_NS
        left, continued = self._slice_steps, self._unfinished
        while done := self._step(left):
            left -= done
            if not left or self._clock.awake_ns() >= self._until_ns:
                return False
            if continued and self._unfinished is None:  # Queries go before the next long command.
                return False
        return True

    def _answer_queries(self) -> None:
        """Answer queries for one slice."""
        until_ns, continued = self._clock.now_ns() + SLICE_NS, self._query_runner.unfinished
        for _ in range(self._slice_steps):
            self.calls.ask_next()
            if not self._has_queries or self._clock.now_ns() >= until_ns:
                return
            if continued and self._query_runner.unfinished is None:  # Commands go before the next long query.
                return

    def _step(self, steps: int) -> int:
        """Execute some entries of a batch, or begin the next one. Returns the number of steps; 0: nothing can be done now."""
        if self._query_runner.unfinished is not None:  # The rest of the slice belongs to that query.
            return steps
        if self._unfinished is not None:
            self._advance(self._unfinished)
            return 1
        if self._is_in_batch:
            before = len(self._outcomes)
            try:
                self._apply(islice(self._payloads, steps))
            except ProtocolError as error:
                raise RuntimeError(
                    f"a committed batch is damaged after entry {self.applied_index}"
                ) from error
            if done := len(self._outcomes) - before + bool(self._unfinished):
                return done
        if self._outcomes:
            self._end_batch(self._outcomes)
            return 1
        if self._due and not self._pauses and self._call_due():
            return 1
        if self._pauses or not (self.upcoming or self._refill()):
            return 0
        batch = self.upcoming.popleft()
        self._advance(
            self._begin_commands(batch) if batch.kind == Kind.ENTRIES else self._pass_internal(batch)
        )
        return 1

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
        self._settle(batch)
        if batch.rules != self._run.rules:
            self._run.rules = batch.rules
            if batch.first_index == 1:
                self.time.use_version(self.time.version)  # The initial state may depend on the rules.
        if batch.machine_version > self.time.version or batch.rules != self._rules:
            self._upgrade(batch)
        began_ns = self._clock.now_ns()
        if (yield from self.time.follow_in_steps(batch)):
            self._report_if_slow("pass_time", began_ns)
            if self.calls.parked:
                self.calls.parked.changed()

    def _begin_commands(self, batch: Batch) -> Steps[None]:
        yield from self._enter(batch)
        self._run.moment = Moment(batch, self.time.age_ns)
        self._payloads = _payloads_of(batch) if batch.count <= self._whole_count else batch.each_payload()
        self._is_in_batch = True
        self._report_replay(batch)

    def _report_replay(self, batch: Batch) -> None:
        """The code of the user runs for this batch, which may be older than this start."""
        if self._is_replaying and self.listener is not None:
            self._is_replaying = self.listener.is_old(batch)
            if self._is_replaying:
                self.replayed_index = batch.last_index
                self.listener.replaying()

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
        if self.listener is not None:
            self.listener.noted(batch)
        self.calls.reached(batch.last_index)

    def _upgrade(self, batch: Batch) -> None:
        """From this batch on, every node uses another version of the state machine."""
        before = self.time.version
        if batch.machine_version > before:
            self.time.use_version(joined(before, batch.machine_version))
        self._rules = batch.rules
        self._know_version()
        try:
            if not self.is_unusable:
                self._migrate(batch, before)
        except ConfigurationError as error:
            if self.listener is None:  # No member can supply the state.
                raise
            self.listener.cannot_execute(batch, error)
            self.is_unusable = True
        self.calls.parked.wake_all()

    def _migrate(self, batch: Batch, before: int) -> None:
        self._codec.types.require_executable(f"entry {batch.first_index:,}", self.time.version)
        if (version := program_of(self.time.version)) > program_of(before):
            if self.signature.has_objects:
                with marked(batch.rules, Moment(batch, self.time.age_at(batch), draws=MIGRATION_DRAWS)):
                    if cast("Objects", self.machine).migrate(before, self.time.version):
                        self.migrated_index = batch.first_index
                        self._report_replay(batch)
            self.changed_index = batch.last_index
            self._log("info", "machine_version", version=version, index=batch.first_index)

    def _know_version(self) -> None:
        """Commands of later versions are not valid yet, as on members that do not know them. Callers here get an error."""
        version = joined(self.time.version, library_version(self._rules))
        self._commands = self._codec.of_version(version)
        self._codec.in_force(version)

    def _apply(self, payloads: Iterable[_Payload]) -> None:
        """The work for each entry. Everything that can be done once for a batch is done elsewhere."""
        read, apply = (
            self._commands.read,
            self._apply_unless_skipped if self._skipped else self._start_command,
        )
        if self.is_unusable:
            apply = _leave_out
        awake_ns, until_ns = self._clock.awake_ns, self._until_ns
        done, outer = self._outcomes.append, sys.exception()
        run = self._run if self.signature.has_objects else None
        if run is not None:
            RUNNING[run] = None
        try:
            for payload in payloads:
                try:
                    done(apply(read(payload)))
                except Unfinished as unfinished:
                    self._unfinished = self._finish_command(payload, unfinished.steps, outer)
                    return
                except BaseException as error:
                    done(self._failed(payload, error, outer))
                if awake_ns() >= until_ns:
                    if (duration_ns := awake_ns() - until_ns + SLICE_NS) >= SLOW_NS:
                        self.on_slow(self.name_of(payload), duration_ns)
                    return
        finally:
            if run is not None:
                del RUNNING[run]

    def _finish_command(
        self, payload: _Payload, steps: Steps[object], outer: BaseException | None
    ) -> Steps[None]:
        began_ns = self._clock.now_ns()
        try:
            outcome = yield from marked_steps(self._run, steps)
        except Exception as error:
            outcome = self._failed(payload, error, outer)
        self._outcomes.append(outcome)
        self._report_if_slow(self.name_of(payload), began_ns)

    def _report_if_slow(self, name: str, began_ns: int) -> None:
        if (duration_ns := self._clock.now_ns() - began_ns) >= SLOW_NS:
            self.on_slow(name, duration_ns)

    def _apply_unless_skipped(self, command: T) -> object:
        if self.applied_index + 1 in self._skipped:
            self._log("warning", "command_skipped", index=self.applied_index + 1)
            if self.signature.has_objects:
                skip_timer(cast("Objects", self.machine).objects, command)
            raise RuntimeError("the command was not executed, because it is in Settings.skip_entries")
        return self._start_command(command)

    def name_of(self, payload: _Payload) -> str:
        """The name of a command, without its arguments."""
        try:
            return name_of_command(self._codec.decode(payload))
        except (ValueError, MemoryError):
            return "unknown command"

    def _warn(self, event: str, **fields: str) -> None:
        if self._logged.allows((event, *fields.values()), self._clock.now_ns()):
            self._log("warning", event, **fields, index=self.applied_index + 1)

    def _fail_locally(self, index: LogIndex, name: str, error: BaseException) -> NoReturn:
        """Stop the node, because other nodes may not get this error."""
        self._log("error", "local_failure", index=index, command=name, cause=type(error).__name__)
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
        if not isinstance(error, Exception) or is_local(error, self._rules, outer):
            self._fail_locally(index, self.name_of(payload), error)
        try:
            self._commands.decode(payload)
        except ValueError as wrong:
            if self.must_decode:
                raise ConfigurationError(
                    f"this node has another entry type than its cluster: entry {index}: "
                    f"{self._codec.explain_payload(payload, wrong)}"
                ) from wrong
            # A client process may send anything. All members have this entry type, so all of them pass it over.
            if self._logged.allows("not decoded", self._clock.now_ns()):
                self._log("warning", "entry_passed_over", index=index)
            return DecodeFailed(index, str(wrong))
        return CommandFailed(index, error)

    def _end_batch(self, outcomes: list[object]) -> None:
        first_index = self._first_index
        self._first_index, self._outcomes = first_index + len(outcomes), []
        self.command_index = self.changed_index = self._first_index - 1
        self.batch_count += 1
        self._is_in_batch, self._run.moment = False, None
        try:
            results, digests = encode_with_digests(
                outcomes,
                has_arguments=self._rules < Rule.COMPARE_ERROR_TYPES,
                is_canonical=self._rules >= Rule.MARKS,
            )
        except MemoryError as error:
            self._fail_locally(first_index, f"the results up to entry {self.command_index}", error)
        self.state.kept.add(first_index, results)
        self.digests.applied(first_index, digests)
        if self._run.has_omitted_result:
            self._run.has_omitted_result = False
            self.digests.restart()
        self.calls.applied(first_index, outcomes)
        self.calls.reached(self._first_index - 1)
        if self.calls.parked:
            self.calls.parked.changed()

    def _refill(self) -> bool:
        start = self._first_index
        if self._loading or start > self._commit_index:
            return False
        batches = self._reader.log.batches_from(start, self._chunk_bytes)
        if batches is None:
            self._loading = True
            self._reader.load_stored(start, self._commit_index, self._loaded)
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

    def decode_query(self, query: bytes) -> Any:
        """Decode a query of a client. Raises InvalidRequest."""
        if self._queries is None:
            self._queries = EntryCodec(self.signature.query, name="the machine's query type")
        try:
            return self._queries.decode(query)
        except ValueError as error:
            raise InvalidRequest(f"this is not a query of the state machine: {error}") from error

    def query(
        self, index: LogIndex, query: QueryT_contra, deadline_ns: int, respond: Callable[[Any], None]
    ) -> None:
        """Answer a query once the entries up to `index` are executed. `respond` gets the answer or a RaftError once."""
        ask = partial(self._query_runner.ask, query)
        if self.refusal is not None:
            respond(Unavailable(self.refusal))
        elif index <= self.applied_index and not self._suspended and not self._is_held:
            self._ask_soon(Query(index, 0, deadline_ns, ask, respond))
        else:
            self.calls.await_index(index, deadline_ns, ask, respond)
            self._expedite(index)

    def _ask_soon(self, query: Query) -> None:
        """Ask at once, unless the state machine is busy, or queries have used the time of a slice."""
        calls = self.calls
        if calls.ready or self._unfinished or self._asked_ns >= SLICE_NS:
            calls.await_index(query.index, query.deadline_ns, query.ask, query.respond)
            calls.reached(query.index)
        else:
            began_ns = self._clock.now_ns()
            calls.ask(query)
            self._asked_ns += self._clock.now_ns() - began_ns
        if calls.ready:
            self.wake()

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


AnyApplier: TypeAlias = Applier[Any, Any, Any, Any]


def _leave_out(command: object) -> None:
    """No caller gets this result: calls wait until the state is replaced, or the node stops."""


def _payloads_of(batch: Batch) -> Iterator[_Payload]:
    """The entries of a batch: copies if they are short, and otherwise views."""
    if batch.size_bytes > batch.count * COPIED_BYTES_MAX:
        return iter(batch.payloads())
    offset, lengths = batch.payload_layout()
    stream = BytesIO(batch.data)  # It shares the bytes.
    stream.seek(offset)
    return map(stream.read, lengths)
