"""`DerivedState`: checks that the values which a node derives from its log equal a plain recomputation.

A wrong summary or a stale deadline does harm much later, if at all, so clients rarely notice it in a short
run. This module checks the values in memory, and `stored_state` those on disk.
"""

import copy
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ...raft.core.batch import Batch
from ...raft.core.effects import Effect, Persist, SnapshotDue
from ...raft.core.events import Event
from ...raft.core.raft import Raft
from ...raft.core.summary import LogSummary
from ...raft.node.runtime import Runtime
from ...trace.spec.rules import require
from ...types import LogIndex, NodeId, Term
from .plain_summary import PlainSummary


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class PlainLog:
    """A log as a linked list, with its summary.

    link: the log before the last batch, and that batch. None: the log is empty.
    """

    summary: PlainSummary
    last_index: LogIndex = 0
    link: tuple[PlainLog, Batch] | None = None

    def after(self, batch: Batch) -> PlainLog:
        return PlainLog(self.summary.after(batch), batch.last_index, (self, batch))

    def upto(self, index: LogIndex) -> PlainLog:
        """Return the log without the batches that begin after `index`."""
        log = self
        while log.link is not None and log.link[1].first_index > index:
            log = log.link[0]
        return log

    def batches(self, first_index: LogIndex = 1) -> list[Batch]:
        """Return the batches from `first_index` on."""
        log, batches = self, list[Batch]()
        while log.link is not None and log.last_index >= first_index:
            log, batch = log.link
            batches.append(batch)
        return batches[::-1]

    def check_summary(self, node: NodeId, summary: LogSummary, where: str) -> None:
        """Raise Violation if `summary` is not that of this log."""
        wrong = ", ".join(PlainSummary.of(summary).differences(self.summary))
        require(not wrong, "Log Summary", node, f"has wrong {wrong} {where}, at index {self.last_index}")


class DerivedState:
    """Observes all nodes (`ports.Observer`), and compares their log summaries with a plain recomputation.

    Its methods raise Violation.

    is_committed: tells whether a leader has committed the entry with this index and term.
    """

    def __init__(self, is_committed: Callable[[LogIndex, Term], bool]) -> None:
        self._is_committed = is_committed
        self._logs: Final = {(0, 0): PlainLog(PlainSummary())}

    def log(self, node: NodeId, index: LogIndex, term: Term) -> PlainLog:
        """Return the log that ends with the given entry. By Raft's Log Matching property, there is only one."""
        why = f"refers to entry {index} of term {term}, with which no batch ends"
        require((index, term) in self._logs, "Log Matching", node, why)
        return self._logs[index, term]

    def opened(self, raft: Raft) -> None:
        log = self.log(raft.id, raft.log.last_index, raft.log.last_term)
        log.check_summary(raft.id, raft.log.summary, "after its start")
        self.check_commit_index(raft.id, log, raft.commit_index, "after its start")

    def stepped(self, raft: Raft, event: Event, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Persist):
                self._check_write(raft, effect)
        for effect in effects:
            if isinstance(effect, SnapshotDue):
                log = self.log(raft.id, effect.index, effect.term)
                log.check_summary(raft.id, effect.summary, "for a snapshot")

    def _check_write(self, raft: Raft, write: Persist) -> None:
        for batch in write.batches:
            if (batch.last_index, batch.term) not in self._logs:
                index = batch.first_index - 1
                before = self.log(raft.id, index, raft.log.term_at(index) or 0)
                self._logs[batch.last_index, batch.term] = before.after(batch)
        log = self.log(raft.id, raft.log.last_index, raft.log.last_term)
        log.check_summary(raft.id, raft.log.summary, "in memory")

    def check_commit_index(self, node: NodeId, log: PlainLog, index: LogIndex, where: str) -> None:
        """Check that `log` contains the committed entries up to a stored commit index."""
        claim = f"has the commit index {index} {where}"
        require(
            index <= log.last_index, "Stored Commit Index", node, f"{claim}, but a log up to {log.last_index}"
        )
        is_committed = not index or self._is_committed(index, log.upto(index).summary.term)
        require(is_committed, "Stored Commit Index", node, f"{claim}, but its entry there is not committed")


def check_deadlines(runtime: Runtime) -> None:
    """Check that the timer of an idle node expires in time for its requests. Raises Violation if not."""
    engine = runtime._engine
    for requests in *engine.callers, engine.renewals, engine.timers, engine.reads:
        # Use a copy, because computing a deadline also refreshes the cached one.
        late_ns = runtime._timer_ns - copy.copy(requests).deadline()
        why = f"wakes up {late_ns:,} ns too late for its {type(requests).__name__.lower()}"
        require(late_ns <= 0, "Deadline", engine.raft.id, why)
