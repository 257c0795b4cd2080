"""`Measures`: durations and events of a running node, for monitoring."""

from bisect import bisect_left
from collections import Counter, deque
from typing import Any, Final, NamedTuple

from ....ports import Clock
from ....types import LogIndex, NodeId, Term

BOUNDS_S: Final = (
    0.0001,
    0.00025,
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
)
"""Upper bounds of the buckets of a histogram, in seconds."""

EVENTS_MAX: Final = 200
"""The number of recent log events that a node keeps in memory."""


class Histogram:
    """Counts durations by size.

    counts: the number of durations in each bucket of `BOUNDS_S`, and the number of longer ones.
    """

    __slots__ = ("_longest_s", "counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        self.sum_s = 0.0
        self._longest_s: float | None = None

    def add(self, duration_s: float) -> None:
        self.counts[bisect_left(BOUNDS_S, duration_s)] += 1
        self.sum_s += duration_s
        self._longest_s = max(self._longest_s or 0.0, duration_s)

    def take_longest(self) -> float | None:
        """Return the longest duration since the last call, or None if there was none."""
        longest_s, self._longest_s = self._longest_s, None
        return longest_s


class LoggedEvent(NamedTuple):
    """An event that the node has logged.

    time_s: seconds since 1970.
    """

    time_s: float
    level: str
    event: str
    fields: dict[str, Any]


class Measures:
    """What one node measures about itself since its start.

    writes: durations of writes with their sync, from the request until the result.
    commits: durations from the moment when a leader sends entries to others and to its own disk, until they are committed.
    lag: delays of a timer of the event loop.
    leader_changes: how often this node followed another leader than before.
    leaders_found: the same, but also counts a leader that returns after a time without one.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.writes, self.commits, self.lag = Histogram(), Histogram(), Histogram()
        self.events: deque[LoggedEvent] = deque(maxlen=EVENTS_MAX)
        self.event_counts: Counter[str] = Counter()
        self.leader_changes = self.leaders_found = 0
        self._has_leader = False
        self._leader_since_ns = clock.now_ns()
        self._leader_lost_ns = clock.now_ns()
        self._leader: NodeId | None = None
        self._leader_term: Term = 0
        self._write_ns = 0
        self.uncommitted = deque[tuple[LogIndex, int]]()
        """The last entry and the start time of each write of this leader whose entries are not all committed."""

    @property
    def leader_age_s(self) -> float:
        """For how many seconds this node has known the leader of the current term, or 0 if it knows no leader."""
        return (self._clock.now_ns() - self._leader_since_ns) / 1e9 if self._has_leader else 0.0

    @property
    def leaderless_s(self) -> float:
        """For how many seconds this node has known no leader, or 0 if it knows one."""
        return 0.0 if self._has_leader else (self._clock.now_ns() - self._leader_lost_ns) / 1e9

    def begin_write(self, now_ns: int, awaited_index: LogIndex | None) -> None:
        """Begin to measure a write. `awaited_index` is the last entry if this node leads and has not committed it."""
        self._write_ns = now_ns
        if awaited_index is not None:
            self.uncommitted.append((awaited_index, now_ns))

    def end_write(self) -> None:
        self.writes.add((self._clock.now_ns() - self._write_ns) / 1e9)

    def committed(self, commit_index: LogIndex) -> None:
        """Record the duration of each commit up to this index."""
        while self.uncommitted and self.uncommitted[0][0] <= commit_index:
            _, began_ns = self.uncommitted.popleft()
            self.commits.add((self._clock.now_ns() - began_ns) / 1e9)

    def became(self, term: Term, leader: NodeId | None) -> None:
        """Record a change of the node's role or leader. `leader` is None if it knows none."""
        # Stop measuring the open commits, because a new leader may replace their entries.
        self.uncommitted.clear()
        if leader is not None and (leader != self._leader or not self._has_leader):
            self.leaders_found += 1
        if leader is None and self._has_leader:
            self._leader_lost_ns = self._clock.now_ns()
        self._has_leader = leader is not None
        if leader is not None and leader != self._leader:
            self.leader_changes += 1
            self._leader = leader
        # A node that is elected again begins a new leadership, because the cluster had no leader in between.
        if leader is not None and term != self._leader_term:
            self._leader_since_ns, self._leader_term = self._clock.now_ns(), term

    def logged(self, level: str, event: str, fields: dict[str, Any]) -> None:
        self.event_counts[event] += 1
        self.events.append(LoggedEvent(self._clock.wall_ns() / 1e9, level, event, fields))
