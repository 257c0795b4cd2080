"""`RecordedData`: executes a group of calls in the machine's thread, and makes an entry of each. It knows no event loop."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from ...errors import (
    CommandFailed,
    CommandInterrupted,
    ConfigurationError,
    EntryTooLarge,
    InvalidRequest,
    LocalFailure,
    Unavailable,
)
from ...raft.core.batch import join_payloads, split_payloads
from ...raft.core.events import Proposed
from ...raft.methods.digests import FINGERPRINT_BYTES
from ...raft.methods.wrapper import require_key
from ...raft.schema.depth import CALL_DEPTH_MAX, TOO_DEEP, is_too_deep
from ...raft.session.groups import LENGTH_BYTES
from ...raft.state.stored.data import RUN_NS, Run, StoredData
from ...raft.state.stored.failures import UnrepeatableRecord
from ...raft.state.stored.outcomes import Executed
from ...raft.state.supervision.attempts import Call
from ...raft.system.call_threads import this_thread
from ...raft.wire.object_entries import KEYS, KeyedCall, name_of_call
from ...raft.wire.recorded import FORMAT, Recorded, Stamp
from ...raft.wire.results import encode_results
from ...types import LogIndex
from ..builds import is_older
from ..failures import code_of, stopping_at_errors
from .declared import Declared, MethodType, executing
from .draws import new_stamp
from .keys import Outcome
from .recording import NoRoom, RecordingConnection, TransactionLost
from .revocable import RevocableConnection
from .store import RecordedStore

__totora_calls_user__ = True  # `place_in` looks for the user's line only inside the calls of this module.

GROUP_BYTES: Final = 512 << 10
"""A group ends at this size, so that it usually is one run of the applier."""

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_DECODE_KEYED: Final = msgspec.msgpack.Decoder(KeyedCall).decode
_SMALLER: Final = "the command had no effect. Divide its work among several calls, or return less"

_Entry: TypeAlias = tuple[Recorded, bytes]
"""With its encoding."""


class Conditions(NamedTuple):
    """What a group needs of its node.

    read: decodes a call. limit_bytes: of the body of a batch. timeout_ns: of a command. age_ns: of the log.
    now_ns: the clock of callers' deadlines. awake_ns: that of time limits. begin, run, end: those of `CallWatch`.
    is_unwanted: whether the group will not be appended. Any thread may call it.
    """

    read: Callable[[bytes], object]
    limit_bytes: int
    timeout_ns: int
    age_ns: int
    now_ns: Callable[[], int]
    awake_ns: Callable[[], int]
    begin: Callable[[Call, str], None]
    end: Callable[[], None]
    is_unwanted: Callable[[], bool]
    run: Callable[[Callable[[], None]], None] = lambda job: job()

    def new_limit(self) -> Callable[[], bool]:
        """Returns a test of whether a command that begins now must end."""
        until_ns = self.awake_ns() + self.timeout_ns
        return lambda: self.is_unwanted() or self.awake_ns() >= until_ns


class RecordedData(StoredData):
    """tried_stamp: that of the last trial.

    new_trial_limit: returns a test of whether the time of a trial that begins now is over.
    late_calls: counts the calls whose timeout had passed before their turn.
    """

    command_kind = "stored record"

    def __init__(self, machine: Any) -> None:
        super().__init__(machine)
        self._target: Final = machine.__totora_target__()
        declared: Declared = self._target.__totora_methods__
        self._commands: Final = {
            each.name: each for each in declared.by_message.values() if each.method.changes
        }
        self._sqlite_version: Final = sqlite3.sqlite_version
        self.tried_stamp: Stamp | None = None
        self.new_trial_limit: Callable[[], Callable[[], bool]] = lambda: lambda: False
        self.late_calls = 0

    @property
    def _store(self) -> RecordedStore:
        store: RecordedStore = self._target.__totora_store__()
        return store

    def execute(self, run: Run) -> list[Executed]:
        if not self._store.confirm([payload for batch in run.batches for payload in batch.commands]):
            return super().execute(run)
        executed = super().execute(run._replace(now_ns=lambda: 0))
        assert len(executed) == len(run.batches), "only the last batch of a group can have large results"
        return executed

    def restore(self, parts: Iterator[bytes], saved_index: LogIndex) -> None:
        """Raises UnrepeatableRecord if this SQLite refuses a definition or a row."""
        try:
            super().restore(parts, saved_index)
        except LocalFailure as failure:
            error = failure.__cause__ or failure
            if code_of(error) not in (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT):
                raise
            what = " ".join((str(error), *getattr(error, "__notes__", ())))
            raise UnrepeatableRecord(f"SQLite {self._sqlite_version} reports {what}") from error

    # -- migrations

    def require_usable_scripts(self, logged_version: int) -> None:
        if (error := self._store.script_error) is not None and logged_version < max(self.scripts):
            raise error

    def repeat_migrations(self, version: int, rules: int, stamp: Stamp) -> None:
        """Raises UnrepeatableRecord if a script fails. The data keeps its version then."""
        self.use_rules(rules)
        self._store.stamp = stamp
        try:
            self._store.migrate(version)
        except ConfigurationError as error:
            leader = f" (the leader had {stamp.engine})" if stamp.engine else ""
            why = f"with SQLite {self._sqlite_version}{leader}, {error}"
            raise UnrepeatableRecord(why, is_older=is_older(self._sqlite_version, stamp.engine)) from error

    def try_version(self, version: int, rules: int, is_abandoned: Callable[[], bool]) -> str | None:
        self._store.stamp = self.tried_stamp = replace(
            executing(self._target, new_stamp), engine=self._sqlite_version
        )
        is_over = self.new_trial_limit()
        failure = super().try_version(version, rules, lambda: is_abandoned() or is_over())
        return f"{failure} after migration_timeout_s" if failure and is_over() else failure

    def use_version(self, version: int) -> None:
        self._store.stamp = None  # Only `repeat_migrations` has that of the log.
        super().use_version(version)

    # -- groups

    def run_group(
        self, group: Sequence[Proposed], conditions: Conditions, earlier: Sequence[Proposed] = ()
    ) -> list[Proposed]:
        """Execute the first proposals on the applied data. Returns them with their entries. The last may have fewer calls.

        earlier: the previous result, if the group has grown since then.
        """
        if not earlier:
            self._store.begin_group()
        done = list(earlier)
        wanted_bytes = free_bytes(done, conditions.limit_bytes)
        until_ns = conditions.awake_ns() + RUN_NS
        for proposal in group[len(earlier) :]:
            payloads = self._run_proposal(proposal, conditions, wanted_bytes, until_ns)
            if conditions.is_unwanted():
                return []
            done.append(replace(proposal, count=len(payloads), body=join_payloads(payloads)))
            wanted_bytes -= len(done[-1].body)
            if len(payloads) < proposal.count or wanted_bytes <= 0 or conditions.awake_ns() >= until_ns:
                break
        return done

    def _run_proposal(
        self, proposal: Proposed, conditions: Conditions, wanted_bytes: int, until_ns: int
    ) -> list[bytes]:
        """The entries of its first calls. The response makes the sender of a divisible one propose the others again."""
        store = self._store
        payloads: list[bytes] = []
        room_bytes = conditions.limit_bytes - LENGTH_BYTES * proposal.count
        for sequence, call in enumerate(
            split_payloads(memoryview(proposal.body), proposal.count), proposal.sequence
        ):
            may_end = proposal.is_divisible and bool(payloads)
            if conditions.is_unwanted() or (
                may_end and (wanted_bytes <= 0 or conditions.awake_ns() >= until_ns)
            ):
                break
            store.begin_call()
            blank = Recorded(FORMAT, self._sqlite_version, bytes(call))
            try:
                entry, payload = self._run_call(blank, proposal, sequence, conditions, room_bytes)
            except NoRoom as full:
                if may_end:  # It may fit into a batch of its own.
                    break
                entry, payload = _too_large(blank, full.args[0], room_bytes)
            store.end_call(entry, payload)
            payloads.append(payload)
            room_bytes -= len(payload)
            wanted_bytes -= len(payload)
        return payloads

    def _run_call(
        self, blank: Recorded, proposal: Proposed, sequence: int, conditions: Conditions, room_bytes: int
    ) -> _Entry:
        """A call that is refused or interrupted leaves its key unused. Raises NoRoom and LocalFailure."""
        try:
            method, call, keyed = self._parts_of(blank.call)
            entry = blank if keyed is None else self._with_key(blank, keyed, method, conditions.age_ns)
            if entry.is_repeated:
                return _fitted(entry, room_bytes)
            if conditions.now_ns() >= _deadline_ns(proposal, sequence):
                self.late_calls += 1
                raise Unavailable(
                    f"the timeout of {method.name} passed while the leader executed earlier calls"
                )
            conditions.begin((proposal.session, sequence), method.name)
            self.running = "command at the leader", method.name
            return self._run_method(entry, method, call, conditions, room_bytes)
        except (InvalidRequest, Unavailable) as refusal:
            return _fitted(_failed(blank, refusal), room_bytes)
        finally:
            self.running = None
            conditions.end()

    def _parts_of(self, call: bytes) -> tuple[MethodType, bytes, KeyedCall | None]:
        """This runs no code of the user. Raises InvalidRequest."""
        keyed = None
        try:
            if (name := name_of_call(call)) == f"{KEYS}.once":
                keyed = _DECODE_KEYED(call)
                require_key(keyed.key)
                if len(keyed.fingerprint) > 2 * FINGERPRINT_BYTES:
                    raise ValueError("its fingerprint is too long")
                call = keyed.call
                name = name_of_call(call)
            return self._commands[name], call, keyed
        except (ValueError, KeyError, RecursionError) as error:
            raise InvalidRequest(f"the leader does not know this command: {error!s:.200}") from None

    def _with_key(self, blank: Recorded, keyed: KeyedCall, method: MethodType, age_ns: int) -> Recorded:
        store = self._store
        with stopping_at_errors(store.file.path):
            found = store.keys.find(keyed, method.result_type)
            if found is None:
                return replace(blank, key=store.keys.new(keyed, method.result_type, age_ns))
        if isinstance(found, Outcome):
            return replace(blank, result=found.result, raised=found.raised, is_repeated=True)
        return replace(_failed(blank, found), is_repeated=True)

    def _run_method(
        self, entry: Recorded, method: MethodType, call: bytes, conditions: Conditions, room_bytes: int
    ) -> _Entry:
        failed: Recorded | None = None

        def body() -> bytes:
            nonlocal failed
            command = None
            try:
                command = executing(self._target, partial(_decoded, method, call, conditions))
                return method.run(self._target, command)
            except Exception as error:  # It is encoded here, because its `__str__` is code of the user too.
                failed = _failed(replace(entry, key=None) if command is None else entry, error)
                raise

        def run(connection: RecordingConnection) -> _Entry:
            supervised = partial(self._run_supervised, body, connection, conditions)
            result, steps = connection.record(supervised, conditions.new_limit(), room_bytes)
            return _fitted(replace(entry, result=result, steps=steps), room_bytes)

        try:
            return self._store.run(run, conditions.new_limit)
        except TransactionLost as lost:
            raise CommandInterrupted(f"{method.name} {lost}, and has had no effect") from None
        except NoRoom:
            raise
        except Exception as error:  # `end_call` reports a failure of the storage.
            return _fitted(failed or _failed(entry, error), room_bytes)
        except BaseException as error:  # For example, sys.exit() must not stop one leader after another.
            if isinstance(error, KeyboardInterrupt) and this_thread() == threading.main_thread().ident:
                raise  # Ctrl-C ends a simulation.
            raise CommandInterrupted(f"{method.name} raised {error!r:.200}, and has had no effect") from None

    def _run_supervised(
        self, body: Callable[[], bytes], connection: RecordingConnection, conditions: Conditions
    ) -> bytes:
        """Run the user's code in a thread that can be abandoned. Raises its errors, and TransactionLost."""
        revocable = RevocableConnection(connection, self._store.version)
        outcomes: list[bytes | BaseException] = []

        def job() -> None:
            self.thread_id = this_thread()
            try:
                outcomes.append(self._target.db._call(revocable, body))
            except BaseException as error:
                outcomes.append(error)

        own_thread = self.thread_id
        conditions.run(job)
        has_ended = bool(outcomes)  # A later outcome may lack statements.
        revocable.revoke()
        self.thread_id = own_thread
        if not has_ended:
            connection.give_up()
        if isinstance(outcome := outcomes.pop(), BaseException):
            raise outcome
        return outcome


def free_bytes(done: Sequence[Proposed], limit_bytes: int) -> int:
    """A group with these entries takes further calls only while this is positive."""
    return min(GROUP_BYTES, limit_bytes // 2) - sum(len(each.body) for each in done)


def _deadline_ns(proposal: Proposed, sequence: int) -> int:
    timeouts = (timeout_ns for stop, timeout_ns in proposal.timeouts if sequence < stop)
    return proposal.arrived_ns + next(timeouts, proposal.remaining_ns)


def _decoded(method: MethodType, call: bytes, conditions: Conditions) -> object:
    if is_too_deep(call, CALL_DEPTH_MAX):
        raise InvalidRequest(f"an argument of {method.name} {TOO_DEEP}")
    try:
        return conditions.read(call)
    except Exception as error:  # The `__post_init__` of a user's type may raise anything.
        raise InvalidRequest(f"the leader cannot decode this call of {method.name}: {error!s:.500}") from None


def _failed(entry: Recorded, error: Exception) -> Recorded:
    return replace(entry, raised=encode_results([CommandFailed(0, error)]).raised[0])


def _fitted(entry: Recorded, room_bytes: int) -> _Entry:
    payload = _ENCODE(entry)
    if len(payload) > room_bytes:
        raise NoRoom(len(payload))
    return entry, payload


def _too_large(blank: Recorded, size_bytes: int, room_bytes: int) -> _Entry:
    failed = _failed(blank, EntryTooLarge(size_bytes, room_bytes, "a command's record", _SMALLER))
    payloads = map(_ENCODE, (failed, replace(failed, call=b"")))
    return failed, next((each for each in payloads if len(each) <= room_bytes), b"")
