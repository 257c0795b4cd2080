"""`PlainSummary`: the summary of a log, computed in the simplest way, as a reference for `LogSummary`.

    assert not PlainSummary.of(summary).differences(PlainSummary.fold(batches))

It is immutable, and has no undo data, caches or shared objects.
"""

from collections.abc import Iterable
from functools import reduce
from typing import NamedTuple

from ...raft.core import summary as core
from ...raft.core.batch import Batch, Kind
from ...raft.core.configuration import Configuration
from ...raft.core.environments import Changes, changes_after
from ...types import LogIndex, Term


class _Session(NamedTuple):
    number: int
    runs: tuple[core.Run, ...]
    age_ns: int

    @property
    def last_index(self) -> LogIndex:
        _, first_index, count, _ = self.runs[-1]
        return first_index + count - 1


class PlainSummary(NamedTuple):
    """The values of a `LogSummary`. The defaults are those of an empty log.

    configuration: the last configuration in the log, with its index. None: the log contains none.
    """

    configuration: tuple[LogIndex, Configuration] | None = None
    last_user_entry: tuple[LogIndex, Term] = (0, 0)
    log_bytes: int = 0
    term: Term = 0
    time_ns: int = 0
    age_ns: int = 0
    machine_version: int = 0
    rules: int = 0
    horizon: LogIndex = 0
    sessions: tuple[_Session, ...] = ()
    environments: Changes = ()

    @staticmethod
    def of(summary: core.LogSummary) -> PlainSummary:
        """Convert a node's `LogSummary`, so that it can be compared with a recomputed one."""
        return PlainSummary(
            summary.configurations[-1] if summary.configurations[-1][0] else None,
            (summary.last_user_index, summary.last_user_term),
            summary.log_bytes,
            summary.clock.term,
            summary.clock.time_ns,
            summary.clock.age_ns,
            summary.machine_version,
            summary.rules,
            summary.sessions.horizon,
            tuple(_Session(each.number, tuple(each.runs), each.age_ns) for each in summary.sessions),
            summary.environments,
        )

    @staticmethod
    def fold(batches: Iterable[Batch]) -> PlainSummary:
        """Compute the summary of a log with these batches, from index 1 on."""
        return reduce(PlainSummary.after, batches, PlainSummary())

    def after(self, batch: Batch) -> PlainSummary:
        """Return the summary of this log after one more batch."""
        since_ns = self.time_ns if batch.term == self.term and self.time_ns else batch.leader_time_ns
        time_ns = max(since_ns, batch.leader_time_ns)
        summary = self._replace(
            log_bytes=self.log_bytes + len(batch.data),
            term=batch.term,
            time_ns=time_ns,
            age_ns=self.age_ns + time_ns - since_ns,
            machine_version=max(self.machine_version, batch.machine_version),
            rules=batch.rules,
            environments=changes_after(self.environments, batch, begins_term=batch.term != self.term),
        )
        if batch.kind == Kind.CONFIGURATION:
            configuration = Configuration.decode(batch.payloads()[0])
            return summary._replace(configuration=(batch.first_index, configuration))
        return summary._with_entries(batch) if batch.kind == Kind.ENTRIES else summary

    def _with_entries(self, batch: Batch) -> PlainSummary:
        idle = [each for each in self.sessions if each.age_ns < self.age_ns - core.SESSION_IDLE_NS]
        kept = [each for each in self.sessions if each not in idle]
        if batch.session:
            runs = [run for each in kept if each.number == batch.session for run in each.runs]
            runs.append((batch.sequence, batch.first_index, batch.count, batch.term))
            kept = [each for each in kept if core.holder_of(each.number) != core.holder_of(batch.session)]
            kept.append(_Session(batch.session, tuple(runs[-core.RUNS_MAX :]), self.age_ns))
        deleted = idle + kept[: -core.SESSIONS_MAX]
        return self._replace(
            last_user_entry=(batch.last_index, batch.term),
            horizon=max([self.horizon, *(each.last_index for each in deleted)]),
            sessions=tuple(kept[-core.SESSIONS_MAX :]),
        )

    def differences(self, other: PlainSummary) -> list[str]:
        """Return the names of the fields in which the two summaries differ."""
        return [name for name, mine, theirs in zip(self._fields, self, other, strict=True) if mine != theirs]
