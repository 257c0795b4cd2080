"""`State`: the state of all servers in the specification, with their logs, their durable data and their promises."""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from ..records import BatchRef, EntryId
from .rules import Violation

Message = dict[str, Any]
"""A message that was sent or received, in the format of a trace."""

# -- logs

type Voters = tuple[frozenset[int], frozenset[int]]


class Log:
    """A log as a linked list: its last batch, and the log before that batch. Logs with the same beginning share it.

    voters: the voters, and the old voters, in the latest configuration of the log.
    configured_at: the index of that configuration.
    lease_ns: the duration of leases in that configuration.
    machine_version: the version of the state machine that is in force.
    """

    __slots__ = (
        "before",
        "configured_at",
        "depth",
        "jump",
        "last_index",
        "lease_ns",
        "machine_version",
        "ref",
        "term",
        "voters",
    )

    def __init__(self, before: Log | None, ref: BatchRef | None, voters: Voters, configured_at: int) -> None:
        self.voters = voters
        self.lease_ns: int = 0
        if ref is not None and ref.voters is not None:
            self.lease_ns = ref.lease_ns
        elif before is not None:
            self.lease_ns = before.lease_ns
        self.machine_version: int = ref.machine_version if ref else 0
        self.configured_at = configured_at
        self.before = before
        self.ref = ref
        self.last_index: int = ref.last_index if ref else 0
        self.term: int = ref.term if ref else 0
        self.depth: int = before.depth + 1 if before else 0
        # `jump` points to an earlier part of the log, so that any index is found in a logarithmic number of steps
        # (Myers 1983).
        self.jump: Log = self
        if before is not None:
            far = before.jump
            self.jump = far.jump if before.depth - far.depth == far.depth - far.jump.depth else before

    def upto(self, index: int) -> Log | None:
        """Return the beginning of this log that ends at `index`, or None if no batch ends there."""
        log = self
        while log.last_index > index:
            log = log.jump if log.jump.last_index >= index and log.jump is not log else log.before or log
        return log if log.last_index == index else None

    def begins_with(self, other: Log) -> bool:
        return self.upto(other.last_index) is other

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the log has no such entry."""
        log = self
        while log.before is not None and log.before.last_index >= index:
            log = log.jump if log.jump.last_index >= index else log.before
        return log.term if 1 <= index <= log.last_index else None


class Logs:
    """All logs that ever existed. Batches with the same term and last index are equal, and so are all batches before them."""

    def __init__(self, voters: Iterable[int]) -> None:
        self.empty: Final = Log(None, None, (frozenset(voters), frozenset()), 0)
        self._by_end: dict[tuple[int, int], Log] = {}

    def extended(self, log: Log, ref: BatchRef, node: int) -> Log:
        """Return `log` with one more batch. Raises Violation if another server has different entries there."""
        known = self._by_end.get((ref.last_index, ref.term))
        if known is None:
            voters, configured_at = log.voters, log.configured_at
            if ref.voters is not None:
                voters, configured_at = voter_sets(ref.voters), ref.last_index
            known = self._by_end[ref.last_index, ref.term] = Log(log, ref, voters, configured_at)
        if known.before is not log or known.ref != ref:
            raise Violation("Log Matching", node, f"has {ref} after other entries than another node")
        return known


# -- servers


@dataclass(slots=True)
class Stable:
    """The durable state of a server, which it has after a restart."""

    term: int
    voted_for: int | None
    log: Log


@dataclass(slots=True)
class Promise:
    """The state that must be durable before a message may be received.

    kept: whether it became durable before a crash.
    """

    term: int
    voted_for: int | None
    log: Log | None
    kept: bool = False

    def holds(self, stable: Stable) -> bool:
        if stable.term < self.term:
            return False
        if self.voted_for is not None and stable.term == self.term and stable.voted_for != self.voted_for:
            return False
        return self.log is None or stable.log.begins_with(self.log)


class PendingRead(NamedTuple):
    """The situation in which a read was requested.

    committed_index: the highest index that any server had committed.
    term, round: the server's term, and the last round of heartbeats that it had sent in that term, or -1.
    """

    committed_index: int
    term: int
    round: int


class Grant(NamedTuple):
    """The promise of a server to a leader that requested a lease: the server does not vote before `until_ns`.

    until_ns: in the time of the trace.
    to: the term and round of the last message that requested the lease.
    length_ns: the duration of the lease on the server's own clock.
    """

    until_ns: int = 0
    to: tuple[int, int] = (0, 0)
    length_ns: int = 0

    def renewed(self, now_ns: int, to: tuple[int, int], length_ns: int) -> Grant:
        """Return the promise not to vote after another lease request.

        It may end early, because the server's clock may be 10 % too fast.
        """
        until_ns = now_ns + length_ns * 10 // 11 - 1
        if until_ns >= self.until_ns:
            return Grant(until_ns, max(to, self.to), length_ns)
        return Grant(self.until_ns, max(to, self.to), self.length_ns)


@dataclass(slots=True)
class Server:
    """The variables of one server. Those of the TLA+ module have the same names here.

    verified: the index up to which AppendEntries of this term have shown that the log equals the leader's.
    machine_version: the latest version of the state machine with which the server was ever started.
    """

    stable: Stable
    current_term: int
    voted_for: int | None
    log: Log
    commit_index: int
    state: str = "follower"
    votes_granted: set[int] = field(default_factory=set)
    verified: int = 0
    match_index: dict[int, int] = field(default_factory=dict)
    writes: deque[tuple[int, list[Stable]]] = field(default_factory=deque)
    promises: list[Promise] = field(default_factory=list)
    reads: dict[str, deque[PendingRead]] = field(default_factory=dict)
    round: int = -1
    rounds: dict[int, int] = field(default_factory=dict)
    timeout_now: tuple[int, int] = (-1, 0)
    grant: Grant = field(default_factory=Grant)
    transfer: tuple[int, int] = (0, 0)
    up: bool = True
    lost: tuple[Log, ...] = ()
    machine_version: int = 0

    def held(self, log: Log) -> bool:
        """Whether this log is on the server's disk, or was on a disk that the server lost."""
        return any(mine.begins_with(log) for mine in (self.stable.log, *self.lost))


class State:
    """The state of all servers, the leader of each term, and the committed log.

    voters: the first voters of the cluster.
    sent: for each sender and receiver, the messages by their keys.
    highest_terms: the highest term that each server has entered, even if it has lost its disk since.
    """

    def __init__(self, voters: Iterable[int]) -> None:
        self.logs: Final = Logs(voters)
        self.servers: Final[dict[int, Server]] = {}
        self.sent: Final[dict[tuple[int, int], dict[bytes, Promise | None]]] = {}
        self.leaders: Final[dict[int, int]] = {}
        self.highest_terms: Final[dict[int, int]] = {}
        self.committed = self.logs.empty
        self.committed_in: Final[dict[int, Log]] = {}

    def snapshot(self, node: int, entry_id: EntryId) -> Log:
        """Return the log that a snapshot contains. Raises Violation if it was not committed."""
        index, term = entry_id
        log = self.committed.upto(index)
        if log is None or log.term != term:
            raise Violation(
                "InstallSnapshot",
                node,
                f"has a snapshot up to {index} of term {term}, which no node committed",
            )
        return log


def is_quorum(servers: set[int], log: Log) -> bool:
    """Whether `servers` contains a majority of each set of voters in the configuration of this log."""
    return all(2 * len(servers & voters) > len(voters) for voters in log.voters if voters)


def voter_sets(voters: tuple[Iterable[int], Iterable[int]]) -> Voters:
    return frozenset(voters[0]), frozenset(voters[1])


def format_voters(voters: Voters) -> str:
    after, before = voters
    return f"{sorted(after)}" + (f" and {sorted(before)}" if before else "")


def keep_promises(server: Server) -> None:
    """Allow the receipt of the sent messages whose promised state, such as a vote, is now durable."""
    for promise in server.promises:
        promise.kept = promise.holds(server.stable)
    server.promises = [promise for promise in server.promises if not promise.kept]
