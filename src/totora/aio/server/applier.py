"""`Applier`: executes committed entries on the state machine, in the order of the log, each once after a start.

    committed -> batches (from memory or storage) -> machine.apply -> results -> `calls`: their callers

A batch is executed as a whole before its results are returned.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from inspect import isgeneratorfunction
from itertools import chain, islice, takewhile
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, cast

from ...core.batch import Batch, Kind
from ...core.skipping import skips_to
from ...core.version_numbers import includes, joined, library_version, program_of
from ...core.versions import KIND_RULES, known_here, require_known
from ...errors import (
    CommandFailed,
    ConfigurationError,
    DecodeFailed,
    InvalidRequest,
    OutcomeUnknown,
    Overloaded,
    ProtocolError,
    RaftError,
)
from ...machines.running import RUNNING
from ...machines.signature import Signature
from ...ports import AnswerT_co, Clock, QueryT_contra, ResultT_co, SnapshotMachine, StateMachine, Timer
from ...types import LogIndex
from ...wire.entries import EntryCodec
from ...wire.results import encode_with_digests
from ..api.backend import Deliver
from ..api.execution import Run, marked
from ..system.rate_limit import RateLimiter
from .calls import Calls, KeptResults, Query
from .divergence import Digests
from .parts import Piece, parts_of, pieces_of
from .reading import LogReader
from .timekeeping import MachineTime

if TYPE_CHECKING:
    from ...machines.objects import Objects

__all__ = ["PENDING_CALLS_MAX", "Applier"]

PENDING_CALLS_MAX: Final = 65_536
"""The maximum number of commands and queries that wait for the state machine. A group that has begun may exceed it."""

SLICE_STEPS_MAX: Final = 1_024
SLICE_NS: Final = 5_000_000
"""A slice ends after this many entries or this time, whichever comes first. Then the event loop runs its other callbacks."""

WHOLE_MAX: Final = SLICE_STEPS_MAX
"""A batch with more entries is decoded in several steps."""

PORTION: Final = 2_048
PORTION_NS: Final = 20_000_000
"""If no caller waits for them, entries are applied in groups of this size, or after this time, because that costs less for each
entry (docs/performance.md)."""

CHUNK_BYTES: Final = 256 << 10
"""Batches are taken from memory in pieces of this size."""

_BETWEEN: Final = b""
"""The part of a snapshot between the kept results and the parts of the state machine. The first part of all is the time."""

COMPLAIN_EVERY_NS: Final = 60_000_000_000

T = TypeVar("T")


class Applier(Generic[T, ResultT_co, QueryT_contra, AnswerT_co]):
    """The state machine of one node. It starts empty or with a snapshot, and executes the log from there on."""

    def __init__(
        self,
        machine: StateMachine[T, ResultT_co, QueryT_contra, AnswerT_co],
        codec: EntryCodec[T],
        signature: Signature,
    ) -> None:
        self.machine = machine
        self._codec = codec
        self._signature = signature
        self._commands = codec.of_version(1)
        """As the version in force knows them."""
        self._rules = 0
        """Of the batch that was applied last."""
        self._queries: EntryCodec[Any] | None = None
        self.calls = Calls()
        self.time = MachineTime(machine, has_objects=signature.has_objects)
        self._kept = KeptResults()
        self.digests = Digests()
        self.must_decode = False
        """Whether members and clients have other types than this node is not sure: an entry that it cannot decode stops it."""
        self.diverged_index: LogIndex = 0
        """The first entry that came to something else here than at the leader; 0: none did."""
        self._commit_index: LogIndex = 0
        self._batches: deque[Batch] = deque()
        self._payloads: Iterator[memoryview] = iter(())
        self._first_index: LogIndex = 1
        """Of the batch under way, or of the next one; its entries with an outcome are applied."""
        self._outcomes: list[object] = []
        self._scheduled = False
        self._portion: Timer | None = None
        self._loading = False
        self._suspended = 0
        """The number of snapshots that another thread has yet to restore."""
        self._due: tuple[LogIndex, Callable[[], None]] | None = None
        self._logged = RateLimiter(COMPLAIN_EVERY_NS)
        self._reader: LogReader
        self._run: Run
        self._asking: Run
        """The same for queries, which have no place in the log."""
        self._clock: Clock
        self._turn: Callable[[], None]
        self._settle: Callable[[Batch], None]
        self._rested: Callable[[LogIndex], None]
        self._log: Callable[..., None]

    def start(
        self,
        reader: LogReader,
        clock: Clock,
        guard: Callable[[Callable[[], None]], None],
        settle: Callable[[Batch], None],
        rested: Callable[[LogIndex], None],
        log: Callable[..., None],
        applied_index: LogIndex = 0,
    ) -> None:
        """The log is open, and the state contains the entries up to `applied_index`.

        guard: runs a slice of work, unless the node has stopped. settle: called with each batch before it is executed.
        rested: called with the last index whenever everything is executed.
        """
        self._reader, self._clock, self._settle = reader, clock, settle
        self._turn = partial(guard, self._slice)
        self._rested, self._log = rested, log
        self._run, self._asking = Run(self._warn), Run()
        self.time.start(clock, log, self._run if self._signature.has_objects else None)
        self._know_version()
        self._first_index = applied_index + 1

    @property
    def applied_index(self) -> LogIndex:
        """The last entry that the state machine has executed."""
        return self._first_index - 1 + len(self._outcomes)

    # -- snapshots

    @property
    def takes_snapshots(self) -> bool:
        """Whether the state machine has `snapshot` and `restore`."""
        return isinstance(self.machine, SnapshotMachine)

    def require_restorable(self, log: Callable[..., None], *, is_new: bool) -> None:
        """Warn about state that a snapshot may not restore.

        is_new: the directory has no entries. Then this raises ConfigurationError instead.
        """
        for trouble in self._signature.troubles:
            if is_new:
                raise ConfigurationError(trouble)
            log("warning", "not_restorable", cause=trouble)

    def at(self, index: LogIndex, begin: Callable[[], None]) -> None:
        """Call `begin` when exactly the entries up to `index`, the end of a batch, are executed. Never, if later ones are."""
        self._due = index, begin
        self._go_on()

    def pieces(self) -> Iterator[Piece]:
        """The current state in pieces, while commands continue. Raises the errors of the state machine."""
        machine = self.machine
        assert isinstance(machine, SnapshotMachine), "snapshots are asked of machines that take them"
        parts = machine.snapshot()
        if isgeneratorfunction(machine.snapshot):
            # It has not even begun: each of its parts would tell of a later state.
            parts = iter(list(parts))
        if self._signature.has_objects and includes(self.time.version, program_of(self._signature.version)):
            # Until then others may run an earlier program, whose objects have other attributes.
            parts = self.digests.summed(self.applied_index, parts)
        verify = cast("Objects", machine).verify if self._signature.has_objects else None
        head = pieces_of(chain((self.time.part(),), self._kept.parts(), (_BETWEEN,)))
        return chain(head, pieces_of(parts, verify))

    def suspend(self) -> None:
        """Execute and answer nothing until `restored`, because another thread uses the state machine."""
        self._suspended += 1
        self._due = None
        self._batches.clear()
        self._payloads = iter(())

    def restore(self, pieces: Iterator[bytes]) -> None:
        """Replace the state. Not on the event loop."""
        machine = self.machine
        if not isinstance(machine, SnapshotMachine):
            raise ConfigurationError(
                "there is a snapshot, and this machine has no restore(): start the node with the one that wrote it"
            )
        parts = parts_of(pieces)
        time = next(parts, None)
        if time is None:
            raise ConfigurationError(
                "there is a snapshot of a log without a state machine: start the node without one"
            )
        self.time.restore(time)
        require_known(self.time.version, known_here(program_of(self._signature.version)))
        self._codec.types.require_executable("the snapshot", self.time.version)
        kept = KeptResults()
        kept.restore(takewhile(_BETWEEN.__ne__, parts))
        if self._signature.has_objects and self._codec.stored is not None:
            cast("Objects", machine).assume(self._codec.stored)
        with marked():
            machine.restore(parts)
        self._kept = kept

    def restored(self, index: LogIndex) -> None:
        """The state contains the entries up to `index`."""
        self._suspended -= 1
        if self._suspended:
            return
        self._first_index, self._outcomes = index + 1, []
        self.digests.restart()
        self.time.begin()
        self._know_version()
        self.calls.restored(index, self._remembered)
        self._go_on()

    # -- the log

    def committed(self, commit_index: LogIndex, *, is_urgent: bool = True) -> None:
        """is_urgent: callers on this node wait for these entries."""
        self._commit_index = commit_index
        if is_urgent or self.calls.count or commit_index >= self._first_index + PORTION:
            self._go_on()
        elif self._portion is None and not self._scheduled:
            self._portion = self._clock.call_at(self._clock.now_ns() + PORTION_NS, self._go_on)

    def _go_on(self) -> None:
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
        # What raises here leaves it scheduled for good: an entry that was begun is neither passed over nor begun again.
        until_ns = self._clock.now_ns() + SLICE_NS
        left, steps = SLICE_STEPS_MAX, 1
        while done := self._step(min(left, steps)):
            left -= done
            # The clock is looked at less and less often, unless an entry takes long.
            steps *= 2
            if not left or self._clock.now_ns() >= until_ns:
                break
        if self.calls.to_look:
            self.calls.look()
        self._scheduled = False
        if done or self.calls.to_look:
            self._go_on()
        else:
            self._rested(self.applied_index)

    def _step(self, steps: int) -> int:
        """Execute some entries of a batch, or begin the next one. Returns the number of steps; 0: nothing can be done now."""
        try:
            payloads = list(islice(self._payloads, steps))
        except ProtocolError as error:
            raise RuntimeError(f"a committed batch is not sound behind entry {self.applied_index}") from error
        if payloads:
            self._apply(payloads)
            return len(payloads)
        if self._outcomes:
            self._end_batch(self._outcomes)
            return 1
        if self._due is not None and self._due[0] < self._first_index:
            (index, begin), self._due = self._due, None
            if index == self.applied_index:
                begin()
        if not self._batches and not self._refill():
            return 0
        batch = self._batches.popleft()
        self._settle(batch)
        if batch.rules != self._run.rules:
            self._run.rules = batch.rules
            if batch.first_index == 1:
                self.time.use_version(self.time.version)  # Objects may begin otherwise by these rules.
        if batch.machine_version > self.time.version or batch.rules != self._rules:
            self._upgrade(batch)
        if self.time.follow(batch) and self.calls.parked:
            self.calls.look_again()
        if batch.kind == Kind.ENTRIES:
            self._payloads = _payloads_of(batch)
        else:
            # It holds nothing for the machine, but a query may wait to have seen it.
            if batch.kind == Kind.NOOP:
                if (end := skips_to(batch)) is None:
                    self._compare(batch)
                elif end == batch.last_index + 1:
                    self.digests.restart()
                    self.time.skip_numbers(end)
            self._first_index = batch.last_index + 1
            self.calls.reached(batch.last_index)
        return 1

    def _upgrade(self, batch: Batch) -> None:
        """From this batch on, every node uses another version of the state machine."""
        before = self.time.version
        if batch.machine_version > before:
            self.time.use_version(joined(before, batch.machine_version))
        self._rules = batch.rules
        self._know_version()
        if (version := program_of(self.time.version)) > program_of(before):
            if self._signature.has_objects:
                with marked(batch.rules):
                    cast("Objects", self.machine).migrate(before, self.time.version)
            self._log("info", "machine_version", version=version, index=batch.first_index)
        self.calls.look_again()

    def _know_version(self) -> None:
        """Commands of later versions are not valid yet, as on members that do not know them. Callers here get an error."""
        version = joined(self.time.version, library_version(self._rules))
        self._commands = self._codec.of_version(version)
        self._codec.in_force(version)

    def _apply(self, payloads: Iterable[memoryview]) -> None:
        """The work for each entry. Everything that can be done once for a batch is done elsewhere."""
        read, apply = self._commands.read, self.machine.apply
        done = self._outcomes.append
        run = self._run if self._signature.has_objects else None
        if run is not None:
            RUNNING[run] = None
        try:
            for payload in payloads:
                try:
                    done(apply(read(payload)))
                except MemoryError:
                    raise  # This process has a problem, not the command. The other nodes apply it, so this one must stop.
                except Exception as error:
                    done(self._failed(payload, error))
        finally:
            if run is not None:
                del RUNNING[run]

    def _warn(self, event: str, **fields: str) -> None:
        """Log a warning about the current command."""
        if self._logged.allows((event, *fields.values()), self._clock.now_ns()):
            self._log("warning", event, **fields, index=self.applied_index + 1)

    def _failed(self, payload: memoryview, error: Exception) -> RaftError:
        index = self.applied_index + 1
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
        results, digests = encode_with_digests(outcomes, has_arguments=self._rules < KIND_RULES)
        self._kept.add(first_index, results)
        self.digests.applied(first_index, digests)
        if self._run.has_omitted_result:
            self._run.has_omitted_result = False
            self.digests.restart()
        self.calls.applied(first_index, outcomes)
        self.calls.reached(self._first_index - 1)
        if self.calls.parked:
            self.calls.look_again()

    def _compare(self, batch: Batch) -> None:
        """Compare the results of this node with those that the leader has written to the log."""
        note = next(batch.each_payload())
        index = self.digests.compare(note) if note else None
        if index is not None and not self.diverged_index:
            self.diverged_index = index
            self._log("error", "diverged", index=index, term=batch.term)

    def _refill(self) -> bool:
        start = self._first_index
        if self._loading or start > self._commit_index:
            return False
        batches = self._reader.log.batches_from(start, CHUNK_BYTES)
        if batches is None:
            self._loading = True
            self._reader.load_stored(start, self._commit_index, self._loaded)
            return False
        return self._take(batches)

    def _loaded(self, batches: list[Batch] | RaftError) -> None:
        self._loading = False
        # What cannot be read stops the node: the reader has seen to that.
        if not isinstance(batches, RaftError):
            overtaken = bool(batches) and batches[0].first_index <= self.applied_index
            if self._take(batches) or overtaken:
                self._go_on()

    def _take(self, batches: list[Batch]) -> bool:
        if not self._suspended and batches and batches[0].first_index == self._first_index:
            # What lies beyond may yet be replaced.
            self._batches.extend(batch for batch in batches if batch.last_index <= self._commit_index)
        return bool(self._batches)

    # -- calls

    def admit(self) -> None:
        """Called before each command or query. Raises Overloaded."""
        if self.calls.count >= PENDING_CALLS_MAX:
            raise Overloaded(PENDING_CALLS_MAX, "commands and queries")

    def await_results(self, index: LogIndex, count: int, deadline_ns: int, deliver: Deliver) -> None:
        """The results of `count` committed commands from `index` on; 0: of the whole batch that begins there.

        They belong to one batch. `deliver` is called once, possibly at once.
        """
        if index < self._first_index:
            deliver(self._remembered(index, count))
        else:
            self.calls.await_results(index, count, deadline_ns, deliver)
            self._hurry(index)

    def _remembered(self, index: LogIndex, count: int) -> Sequence[object] | RaftError:
        found = self._kept.find(index, count, self._signature.packages)
        return OutcomeUnknown(f"applied at {index}; its result is not kept") if found is None else found

    def decode_query(self, query: bytes) -> Any:
        """Decode a query of a client. Raises InvalidRequest."""
        if self._queries is None:
            self._queries = EntryCodec(self._signature.query, name="the machine's query type")
        try:
            return self._queries.decode(query)
        except ValueError as error:
            raise InvalidRequest(f"this is no query for the machine: {error}") from error

    def query(
        self, index: LogIndex, query: QueryT_contra, deadline_ns: int, respond: Callable[[Any], None]
    ) -> None:
        """Answer a query once the entries up to `index` are executed. `respond` gets the answer or a RaftError once."""

        def ask() -> AnswerT_co:
            if not self._signature.has_objects:
                return self.machine.query(query)
            RUNNING[self._asking] = None
            try:
                return self.machine.query(query)
            finally:
                del RUNNING[self._asking]

        if index <= self.applied_index and not self._suspended:
            self.calls.ask(Query(index, 0, deadline_ns, ask, respond))
        else:
            self.calls.await_index(index, deadline_ns, ask, respond)
            self._hurry(index)

    def _hurry(self, index: LogIndex) -> None:
        """A caller waits for this entry, so do not wait for more entries to execute together."""
        if self._portion is not None and index <= self._commit_index:
            self._go_on()

    # -- time, and the end

    def expire(self, now: int) -> None:
        """End all calls whose deadline has passed."""
        self.calls.expire(now, self.applied_index)

    def stop(self, cause: BaseException | None) -> None:
        """The node stops. End all calls."""
        if self._portion is not None:
            self._portion.cancel()
        self.calls.stop(cause)


def _payloads_of(batch: Batch) -> Iterator[memoryview]:
    return iter(batch.payloads()) if batch.count <= WHOLE_MAX else batch.each_payload()
