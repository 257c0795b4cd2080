"""The summary of a log: its configurations, its last user entry, its sessions, its size and its age.

The summary is computed from the batches, in order. Batches that are not known to be committed can be reverted. The core computes
it, and sends copies to the write-ahead log, which stores one in the footer of each segment.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

import msgspec

from ...class_names import encoded_as
from ...types import LogIndex, Term
from .batch import BYTE_MAX, Batch, Kind, LogClock
from .configuration import Configuration
from .environments import Changes, changes_after

SESSIONS_MAX: Final = 4_096
"""The maximum number of sessions. If there are more, the one that has not appended for the longest time is deleted."""

SESSION_IDLE_NS: Final = 3_600_000_000_000
"""A session is deleted if it appends nothing while the log gets this much older."""

RUNS_MAX: Final = 64
"""The number of recent batches whose positions are remembered for each session, to answer retries.

So a client has at most this many unanswered proposals.
"""

SUMMARY_EVERY_BYTES: Final = 256 << 10
"""The core sends a copy of its summary to the storage whenever the log has grown by this size."""


@encoded_as("totora.core.summary:Snapshot")
class Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """A file that replaces the log up to an entry (section 7). This entry is committed, and the last one of its batch.

    digest: the digest of the whole file. Two files with the same values in all fields are identical, even if different servers
        wrote them.
    """

    last_included_index: LogIndex
    last_included_term: Term
    size_bytes: int
    digest: bytes


Run = tuple[int, LogIndex, int, Term]
"""The position of one batch of a session: (sequence, first_index, count, term)."""


HOLDER_BITS: Final = 51
HOLDER_MASK: Final = (1 << HOLDER_BITS) - 1
EPOCHS_MAX: Final = 1 << 63 - HOLDER_BITS
"""The maximum number of sessions of one client.

The lower bits of a session number identify the client (the holder). The upper bits are the number of its earlier sessions.
"""


def session_number(holder: int, epoch: int) -> int:
    """Return the number of a client's session.

    epoch: the number of earlier sessions of this client.
    """
    return epoch << HOLDER_BITS | holder


def holder_of(session: int) -> int:
    return session & HOLDER_MASK


@dataclass(slots=True)
class Session:
    """The latest appends of one session.

    runs: ascending, with consecutive sequence numbers. The last one is the newest. At most RUNS_MAX are stored.
    age_ns: the age of the log at the last append.
    owner: identifies the table that may modify this object. Other tables share it, and copy it before they modify it.
    """

    number: int
    runs: deque[Run]
    age_ns: int
    owner: object = field(default=None, compare=False, repr=False)

    @property
    def next_sequence(self) -> int:
        sequence, _, count, _ = self.runs[-1]
        return sequence + count

    def copy(self, owner: object) -> Session:
        return Session(self.number, deque(self.runs, RUNS_MAX), self.age_ns, owner)

    def find(self, sequence: int, count: int) -> Run | None:
        """Return the batch that contains these sequence numbers, or None if no stored batch contains them all."""
        for run in reversed(self.runs):
            if run[0] <= sequence:
                return run if sequence + count <= run[0] + run[2] else None
        return None


type Forgotten = tuple[LogIndex, list[Session]]
"""What is needed to undo the deletion of sessions: the former `SessionTable.horizon`, and the deleted sessions."""


class SessionTable:
    """The latest session of each client, and its entries in the log, including uncommitted ones (thesis 6.3).

    horizon: the highest index of all deleted sessions. An unknown session is refused if the commit index was lower than this when
        it was opened. It may be a deleted session, and its requests may have been executed already.
    """

    def __init__(self, sessions: dict[int, Session] | None = None, horizon: LogIndex = 0) -> None:
        # The sessions are keyed by their client (`holder_of`), and ordered by the time of their last append.
        self._sessions = {} if sessions is None else sessions
        self.horizon = horizon
        self._owner = object()
        self._latest: Session | None = None
        """A cache of the session that appended last, so that its next append needs no lookup."""
        self._oldest_ns = 0
        """A lower bound for the age of the log at the last append of any session. It avoids needless searches for idle
        ones.
        """
        self.former_age_ns = 0
        """The value of `Session.age_ns` that the last append has overwritten, which is needed to revert that append."""
        self.forgotten: Forgotten | None = None
        """The sessions that the last append deleted, or None if it deleted none."""

    def __len__(self) -> int:
        return len(self._sessions)

    def get(self, session: int) -> Session | None:
        known = self._sessions.get(session & HOLDER_MASK)
        return known if known is not None and known.number == session else None

    def is_over(self, session: int) -> bool:
        """Whether the client has appended in a later session. Requests of this session are then too late."""
        known = self._sessions.get(holder_of(session))
        return known is not None and known.number > session

    def append(self, batch: Batch, age_ns: int) -> Run | Session | None:
        """Add a batch, and return what it replaced: the position of an older batch of its session (a `Run`), or the
        last session of its client.

        age_ns: the age of the log. Sessions that are deleted because of their age or their number are in `forgotten`.
        """
        self.forgotten = None
        if age_ns - self._oldest_ns > SESSION_IDLE_NS:
            self._forget_idle(age_ns - SESSION_IDLE_NS)
        if not batch.session:
            return None
        run = (batch.sequence, batch.first_index, batch.count, batch.term)
        known = self._latest
        if known is None or known.number != batch.session or known.owner is not self._owner:
            holder = batch.session & HOLDER_MASK
            known = self._sessions.pop(holder, None)
            if known is None or known.number != batch.session:
                self._latest = Session(batch.session, deque((run,), RUNS_MAX), age_ns, self._owner)
                self._sessions[holder] = self._latest
                if len(self._sessions) > SESSIONS_MAX:
                    self._forget(next(iter(self._sessions.values())))
                return known
            if known.owner is not self._owner:
                known = known.copy(self._owner)
            # Inserting the session again moves it to the end of the order.
            self._sessions[holder] = self._latest = known
        self.former_age_ns, known.age_ns = known.age_ns, age_ns
        runs = known.runs
        dropped = runs[0] if len(runs) == RUNS_MAX else None
        runs.append(run)
        return dropped

    def _forget_idle(self, before_ns: int) -> None:
        """Delete the idle sessions. They come first, because the sessions are in the order of their last appends."""
        idle = list(takewhile(lambda session: session.age_ns < before_ns, self._sessions.values()))
        for session in idle:
            self._forget(session)
        oldest = next(iter(self._sessions.values()), None)
        self._oldest_ns = before_ns if oldest is None else oldest.age_ns

    def _forget(self, session: Session) -> None:
        if self.forgotten is None:
            self.forgotten = self.horizon, []
        self.forgotten[1].append(session)
        self._latest = None
        del self._sessions[holder_of(session.number)]
        _, first_index, count, _ = session.runs[-1]
        self.horizon = max(self.horizon, first_index + count - 1)

    def undo(
        self, session: int, dropped: Run | Session | None, age_ns: int, forgotten: Forgotten | None
    ) -> None:
        """Revert the last append of `session`, because its batch was truncated, and restore what the append replaced.

        age_ns: the age of the log at the previous append of the session.
        forgotten: the sessions that this append deleted.

        So a session with older entries in the log is never mistaken for a new one. Call `sort` afterwards.
        """
        self._latest = None
        self._undo_run(session, dropped, age_ns)
        if forgotten is not None:
            self.horizon, sessions = forgotten
            self._sessions.update((holder_of(each.number), each) for each in sessions)

    def sort(self) -> None:
        """Restore the order of the last appends, after appends were reverted."""
        self._sessions = dict(sorted(self._sessions.items(), key=lambda item: item[1].runs[-1][1]))
        self._oldest_ns = 0

    def _undo_run(self, session: int, dropped: Run | Session | None, age_ns: int) -> None:
        known = self.get(session)
        if known is None:
            return
        if known.owner is not self._owner:
            known = self._sessions[holder_of(session)] = known.copy(self._owner)
        known.runs.pop()
        known.age_ns = age_ns
        if isinstance(dropped, Session):
            self._sessions[holder_of(session)] = dropped.copy(self._owner)
        elif dropped is not None:
            known.runs.appendleft(dropped)
        elif not known.runs:
            del self._sessions[holder_of(session)]

    def copy(self) -> SessionTable:
        """Return an independent table, without copying the sessions.

        Both tables copy a session before they modify it. So another thread may read one of the tables.
        """
        self._owner = object()
        return SessionTable(dict(self._sessions), self.horizon)

    def __iter__(self) -> Iterator[Session]:
        return iter(self._sessions.values())


class _Undo(msgspec.Struct):
    """The values of a summary before one batch was appended, so that a truncation can restore them."""

    first_index: LogIndex
    kind: int
    session: int
    last_user_index: LogIndex
    last_user_term: Term
    log_bytes: int
    time_term: Term
    time_ns: int
    age_ns: int
    machine_version: int
    rules: int
    session_age_ns: int = 0
    dropped: Run | Session | None = None
    forgotten: Forgotten | None = None


class _Encoded(msgspec.Struct, array_like=True):
    configurations: list[tuple[LogIndex, Configuration]]
    last_user_index: LogIndex
    last_user_term: Term
    horizon: LogIndex
    sessions: list[msgspec.Raw]
    log_bytes: int = 0
    time_ns: int = 0
    age_ns: int = 0
    session_ages: list[int] = []
    time_term: Term = 0
    machine_version: int = 0


class _EncodedWithRules(_Encoded, array_like=True):
    """An encoded summary with a feature level.

    This is a separate type so that a log at level 0 has the same bytes as in release 0.1.0, and nodes of both releases
    can share snapshots.
    """

    rules: int = 0


class _EncodedWithEnvironments(_EncodedWithRules, array_like=True):
    """An encoded summary of a log that names environments. Any other log has the same bytes as in release 0.19.0."""

    environments: Changes = ()


class LogSummary:
    """What a log implies at its end: its members, sessions, size, age and versions.

    Batches can be reverted until `settle` marks them as committed.

    configurations: the committed configuration and all later ones, each with its index.
    configuration: the last of them. It is in force, committed or not (section 6).
    generation: increases whenever `configurations` changes.
    last_user_index, last_user_term: the last entry of a user. (0, 0): there is none.
    log_bytes: the size of all batches since the log began.
    clock: computes the age of the log.
    machine_version: the version of the state machine in force, see `versions`.
    rules: the feature level of the last batch.
    environments: which Python and SQLite may execute which commands, see `environments`.
    """

    def __init__(self, configuration: Configuration) -> None:
        self.configurations: list[tuple[LogIndex, Configuration]] = [(0, configuration)]
        self.configuration = configuration
        self.generation = 0
        self.last_user_index: LogIndex = 0
        self.last_user_term: Term = 0
        self.sessions = SessionTable()
        self.log_bytes = 0
        self.clock = LogClock()
        self.machine_version = self.rules = 0
        self.environments: Changes = ()
        self._undo: deque[_Undo] = deque()

    def __repr__(self) -> str:
        return f"<LogSummary of {self.log_bytes} bytes>"

    @property
    def cluster_id(self) -> bytes | None:
        """The ID of the cluster, or None until the entry that contains it is known to be committed.

        Before that, two leaders may each have created an ID, and only one of them remains.
        """
        return self.configurations[0][1].cluster_id

    @property
    def age_ns(self) -> int:
        """The age of the log: how long leaders have led it, according to the times in its entries."""
        return self.clock.age_ns

    @property
    def settled_version(self) -> int:
        """The version of the state machine in the committed part of the log. It cannot be reverted."""
        return self._undo[0].machine_version if self._undo else self.machine_version

    @property
    def settled_bytes(self) -> int:
        """The size of all committed batches since the log began."""
        return self._undo[0].log_bytes if self._undo else self.log_bytes

    def append(self, batch: Batch) -> None:
        clock = self.clock
        undo = _Undo(
            batch.first_index,
            batch.kind,
            batch.session,
            self.last_user_index,
            self.last_user_term,
            self.log_bytes,
            clock.term,
            clock.time_ns,
            clock.age_ns,
            self.machine_version,
            self.rules,
        )
        self._undo.append(undo)
        self.rules = batch.rules
        if batch.machine_version > self.machine_version:
            self.machine_version = batch.machine_version
        self.log_bytes += batch.size_bytes
        age_ns = clock.advance(batch.term, batch.leader_time_ns)
        if batch.kind == Kind.ENTRIES:
            self.last_user_index, self.last_user_term = batch.last_index, batch.term
            undo.dropped = self.sessions.append(batch, age_ns)
            undo.session_age_ns, undo.forgotten = self.sessions.former_age_ns, self.sessions.forgotten
            return
        self.environments = changes_after(self.environments, batch, begins_term=batch.term != undo.time_term)
        if batch.kind == Kind.CONFIGURATION:
            self.configuration = Configuration.decode(batch.payloads()[0])
            self.configurations.append((batch.first_index, self.configuration))
            self.generation += 1

    def truncate_after(self, index: LogIndex) -> None:
        """Revert every batch after `index`. None of them may be committed."""
        if not self._undo or self._undo[-1].first_index <= index:
            return
        while self._undo and self._undo[-1].first_index > index:
            undo = self._undo.pop()
            self.last_user_index, self.last_user_term = undo.last_user_index, undo.last_user_term
            self.log_bytes = undo.log_bytes
            self.clock = LogClock(undo.time_term, undo.time_ns, undo.age_ns)
            self.machine_version, self.rules = undo.machine_version, undo.rules
            if undo.kind == Kind.ENTRIES:
                self.sessions.undo(undo.session, undo.dropped, undo.session_age_ns, undo.forgotten)
            elif undo.kind == Kind.CONFIGURATION:
                self.configurations.pop()
                self.generation += 1
                self.configuration = self.configurations[-1][1]
        self.sessions.sort()
        self.environments = tuple(each for each in self.environments if each.note_index <= index)

    def settle(self, commit_index: LogIndex) -> None:
        """Record that everything up to `commit_index` is committed, and cannot be reverted."""
        while self._undo and self._undo[0].first_index <= commit_index:
            self._undo.popleft()
        while (
            self.configurations[0][1] is not self.configuration and self.configurations[1][0] <= commit_index
        ):
            self.configurations.pop(0)
            self.generation += 1

    def marked(
        self, last_index: LogIndex, commit_index: LogIndex, step_bytes: int, step_ns: int
    ) -> LogIndex | None:
        """Return the last index at which a snapshot is due, or None if there is none.

        A snapshot is due at the end of each batch with which the log passes a multiple of a step. Only batches that are
        not settled yet and end at or before `commit_index` count.

        last_index: the last index of the log.
        step_bytes: the step for the size of the log.
        step_ns: the step for the age of the log, or 0 if the age does not matter.
        """
        log_bytes, age_ns = self.log_bytes, self.clock.age_ns
        for undo in reversed(self._undo):
            passed_time = step_ns and undo.age_ns // step_ns < age_ns // step_ns
            if last_index <= commit_index and (
                passed_time or undo.log_bytes // step_bytes < log_bytes // step_bytes
            ):
                return last_index
            last_index, log_bytes, age_ns = undo.first_index - 1, undo.log_bytes, undo.age_ns
        return None

    def upto(self, index: LogIndex) -> LogSummary:
        """Return an independent summary of the log up to `index`.

        This entry must be committed and the end of a batch. No entry after it may be settled.
        """
        copied = self.copy()
        copied.truncate_after(index)
        copied.settle(index)
        return copied

    def copy(self) -> LogSummary:
        """Return an independent summary with the same state."""
        copied = LogSummary(self.configuration)
        copied.configurations = list(self.configurations)
        copied.last_user_index, copied.last_user_term = self.last_user_index, self.last_user_term
        copied.sessions = self.sessions.copy()
        copied.log_bytes, copied.clock = self.log_bytes, self.clock.copy()
        copied.machine_version, copied.rules = self.machine_version, self.rules
        copied.environments = self.environments
        copied._undo = deque(self._undo)
        return copied

    def encode(self) -> bytes:
        """Encode the summary, for example for a footer. The data for reverting batches is not included.

        Sessions are in the order of their last appends. So equal logs have equal bytes, even if batches were reverted.
        """
        sessions = sorted(self.sessions, key=lambda session: session.runs[-1][1])
        encoded = _Encoded(
            self.configurations,
            self.last_user_index,
            self.last_user_term,
            self.sessions.horizon,
            # The sessions are encoded one by one. All at once could take 0.1 s, during which no other thread would run.
            [msgspec.Raw(_ENCODER.encode((session.number, list(session.runs)))) for session in sessions],
            self.log_bytes,
            self.clock.time_ns,
            self.clock.age_ns,
            [session.age_ns for session in sessions],
            self.clock.term,
            self.machine_version,
        )
        if self.rules or self.environments:
            encoded = _EncodedWithRules(*msgspec.structs.astuple(encoded))
            encoded.rules = self.rules
        if self.environments:
            encoded = _EncodedWithEnvironments(*msgspec.structs.astuple(encoded))
            encoded.environments = self.environments
        return _ENCODER.encode(encoded)

    @classmethod
    def decode(cls, data: bytes | memoryview) -> LogSummary:
        encoded = _DECODER.decode(data)
        summary = cls(encoded.configurations[-1][1])
        summary.configurations = encoded.configurations
        summary.last_user_index, summary.last_user_term = encoded.last_user_index, encoded.last_user_term
        # Older data contains no ages of sessions. Use the age of the log.
        ages = encoded.session_ages or [encoded.age_ns] * len(encoded.sessions)
        sessions = map(_SESSION_DECODER.decode, encoded.sessions)
        summary.sessions = SessionTable(
            {
                holder_of(number): Session(number, deque(runs, RUNS_MAX), age_ns)
                for (number, runs), age_ns in zip(sessions, ages, strict=True)
            },
            encoded.horizon,
        )
        summary.log_bytes = encoded.log_bytes
        summary.clock = LogClock(encoded.time_term, encoded.time_ns, encoded.age_ns)
        # Keep only the low byte of the feature level, because earlier releases store `Batch.versions_ahead` above it.
        summary.machine_version, summary.rules = encoded.machine_version, encoded.rules & BYTE_MAX
        summary.environments = encoded.environments
        return summary


def log_bytes_in(summary: bytes) -> int:
    """Return `log_bytes` of an encoded summary, without decoding its sessions."""
    return _DECODER.decode(summary).log_bytes


def time_in(summary: bytes) -> int:
    """Return the latest leader time in an encoded summary, or 0 if unknown, without decoding its sessions."""
    try:
        return _DECODER.decode(summary).time_ns
    except msgspec.MsgspecError:
        return 0


_ENCODER = msgspec.msgpack.Encoder(order="deterministic")
_DECODER = msgspec.msgpack.Decoder(_EncodedWithEnvironments)
_SESSION_DECODER = msgspec.msgpack.Decoder(tuple[int, list[Run]])
