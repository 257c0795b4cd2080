"""`StoredGate`: asks a stored machine for the results of commands from before this start, when a client repeats a request."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, override

from ...errors import OutcomeUnknown, RaftError
from ...raft.api.backend import Deliver
from ...raft.core.batch import Batch
from ...raft.node.reading import LogReader
from ...types import LogIndex
from ..apply.call_gate import CallGate
from ..apply.calls import Calls
from ..apply.progress import Progress
from ..apply.query_scheduler import QueryScheduler
from .jobs import Jobs
from .local import LocalStored

RECALLS_MAX: Final = 4_096
"""The maximum number of callers that wait for results from the machine. Further ones get OutcomeUnknown."""


class _Recall(NamedTuple):
    """A caller that waits for the machine to read the results of `size` commands from `first_index` on.

    unknown: the outcome if the machine does not have the results.
    """

    first_index: LogIndex
    size: int
    deliver: Deliver
    unknown: OutcomeUnknown


class StoredGate(CallGate):
    """A `CallGate` that asks the stored machine for results that are not in memory, so a start need not read them."""

    def __init__(
        self,
        local: LocalStored,
        progress: Progress,
        calls: Calls,
        queries: QueryScheduler,
        wake: Callable[[], None],
        expedite: Callable[[LogIndex], None],
        reader: LogReader,
        jobs: Jobs,
    ) -> None:
        super().__init__(local, progress, calls, queries, wake, expedite)
        self._data, self._reader, self._jobs = local.data, reader, jobs
        self._recalls: dict[_Recall, None] = {}
        self._is_stopped = False

    @override
    def await_results(self, index: LogIndex, count: int, deadline_ns: int, deliver: Deliver) -> None:
        def delivered(outcomes: Sequence[object] | RaftError) -> None:
            if isinstance(outcomes, OutcomeUnknown) and self._may_recall(index):
                self._begin(_Recall(index, count, deliver, outcomes))
            else:
                deliver(outcomes)

        super().await_results(index, count, deadline_ns, delivered)

    def _may_recall(self, index: LogIndex) -> bool:
        is_applied = index <= self._progress.readable_index()
        is_serving = self.refusal is None and not (self.calls.is_held or self._is_stopped)
        return self._data.recalls_results and is_applied and is_serving and len(self._recalls) < RECALLS_MAX

    def _begin(self, recall: _Recall) -> None:
        """Begin to fetch stored results for a caller, by loading their batch, whose bounds only the log knows."""
        self._recalls[recall] = None
        self._reader.load((recall.first_index, recall.first_index), partial(self._loaded, recall))

    def _loaded(self, recall: _Recall, _: int, batches: list[Batch] | RaftError) -> None:
        if isinstance(batches, RaftError) or self._is_stopped:
            self._end(recall, recall.unknown)
            return
        batch = batches[0]

        def recalled(outcomes: Sequence[object] | OutcomeUnknown) -> None:
            start = recall.first_index - batch.first_index
            end = start + (recall.size or batch.count)
            self._end(recall, outcomes if isinstance(outcomes, OutcomeUnknown) else outcomes[start:end])

        # Without `Any`, mypy would infer the job's result type from this value alone.
        void: Any = recall.unknown
        self._jobs.submit(partial(self._read, recall, batch), recalled, void=void)

    def _read(self, recall: _Recall, batch: Batch) -> Sequence[object] | OutcomeUnknown:
        """Read the results of a batch in the machine's thread.

        An error stops the node only if the storage has failed.
        """
        try:
            return self._data.recall(batch.first_index, batch.count) or recall.unknown
        except Exception as error:
            if self._data.stops_reading(error):
                raise
            return OutcomeUnknown(
                f"applied at {recall.first_index}; its result cannot be read: {error!r:.200}"
            )

    def _end(self, recall: _Recall, outcomes: Sequence[object] | RaftError) -> None:
        if recall in self._recalls:
            del self._recalls[recall]
            recall.deliver(outcomes)

    def stop(self) -> None:
        """Give OutcomeUnknown to all callers that wait for stored results, because the node stops."""
        self._is_stopped = True
        for recall in list(self._recalls):
            self._end(recall, recall.unknown)
