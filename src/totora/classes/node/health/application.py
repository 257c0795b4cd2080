"""`Application`: what a node measures about the objects of the user. None of it is part of the state.

Labels are names from the program, never from a request or the data. So their number is fixed at the start.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from ....errors import NotYet
from ....ports import Clock
from ....raft.node.health.measures import BOUNDS_S, Histogram
from ....raft.node.health.metrics import Metric, Sample, buckets
from ....state.apply.progress import Progress
from ....state.observers import Observer
from ....types import LogIndex
from ...declaring.call_types import CallType
from ...declaring.tables.store import stores_of
from ...objects import Objects
from ...ready_made.dead_letters import DeadLetters
from ...ready_made.queues import Jobs, Queue
from .taken_times import TakenTimes
from .waiting_times import WaitingTimes

_BOUNDS_NS: Final = tuple(round(bound_s * 1e9) for bound_s in BOUNDS_S)


class _Calls:
    """The executions of one command or query on this node.

    run: the function without the measurement.
    counts: as in `Histogram`.
    """

    __slots__ = ("counts", "errors", "labels", "run", "sum_ns")

    def __init__(self, kind: CallType) -> None:
        self.run: Final = kind.run
        self.labels: Final = {
            "call": kind.message.__name__,
            "kind": "command" if kind.method.changes else "query",
        }
        self.counts: Final = [0] * (len(_BOUNDS_NS) + 1)
        self.errors = self.sum_ns = 0

    def durations(self) -> Histogram:
        histogram = Histogram()
        histogram.counts, histogram.sum_s = self.counts.copy(), self.sum_ns / 1e9
        return histogram


class QueueState(NamedTuple):
    """A queue at one moment.

    waiting_s, taken_s: the age of its oldest job that waits, and of the oldest one that is taken, or 0 if there is
        none.
    dead_letters: their number, or None if the queue delivers its jobs without a limit.
    """

    name: str
    jobs: Jobs
    waiting_s: float
    taken_s: float
    dead_letters: int | None


class Application(Observer):
    """Collects the metrics of the user's calls, queues, tables and failed timers.

    It measures each call where it is executed, so it need not know in which thread, for whom, or on how many nodes.
    """

    def __init__(self, objects: Objects, progress: Progress, clock: Clock) -> None:
        self._objects, self._progress, self._clock = objects, progress, clock
        self._calls: Final[dict[CallType, _Calls]] = {}
        self._waiting: Final = {
            name: (each, WaitingTimes(), WaitingTimes())
            for name, each in objects.program.release.objects.items()
            if isinstance(each, Queue)
        }
        self._taken: Final = {name: TakenTimes() for name in self._waiting}
        objects.wrap_calls(self._measured)

    def _measured(self, kind: CallType) -> Callable[..., Any]:
        calls = self._calls[kind] = _Calls(kind)
        run, counts, awake_ns = calls.run, calls.counts, self._clock.awake_ns
        progress, is_command = self._progress, kind.method.changes

        def measured(*values: Any) -> Any:
            # A replay is not measured, or each start would report old errors again.
            if is_command and progress.is_in_replay:
                return run(*values)
            began_ns = awake_ns()
            try:
                return run(*values)
            except BaseException as error:
                calls.errors += is_command or not isinstance(error, NotYet)
                raise
            finally:
                duration_ns = awake_ns() - began_ns
                counts[bisect_left(_BOUNDS_NS, duration_ns)] += 1
                calls.sum_ns += duration_ns

        return measured

    @property
    def has_work(self) -> bool:
        """Whether the program has a queue, to which any applied command may add a job."""
        return bool(self._waiting)

    def applied(self, _: LogIndex) -> None:
        """Record the arrival time of the jobs that the applied entries have added or returned."""
        for queue, ready, returned in self._waiting.values():
            ready.note(queue.fifos[0], self._clock)
            returned.note(queue.fifos[1], self._clock)

    def note_taken_jobs(self) -> None:
        """Sample which jobs are taken. Call this regularly: a job's age counts from the first call that finds it."""
        if self._progress.is_restoring:
            return
        for name, (queue, *_) in self._waiting.items():
            self._taken[name].note(queue.taken, self._clock.now_ns())

    def queues(self) -> Iterator[QueueState]:
        """Yield the state of each queue, or nothing while another thread restores them."""
        if self._progress.is_restoring:
            return
        now_ns = self._clock.now_ns()
        for name, (queue, *times) in self._waiting.items():
            waiting_ns = max(
                each.longest_ns(fifo, now_ns) for each, fifo in zip(times, queue.fifos, strict=True)
            )
            dead = queue.dead_letters
            yield QueueState(
                name,
                Queue.count.function(queue),
                waiting_s=waiting_ns / 1e9,
                taken_s=self._taken[name].longest_ns(queue.taken, now_ns) / 1e9,
                dead_letters=len(dead.letters) if isinstance(dead, DeadLetters) else None,
            )

    def stop(self) -> None:
        """Remove the measurement from the objects, because another node may get them after this one has stopped."""
        self._objects.wrap_calls(lambda kind: self._calls[kind].run)

    def metrics(self) -> Iterator[Metric]:
        yield from self._of_calls()
        if not self._progress.is_restoring:
            yield from self._of_queues()
            yield self._of_tables()
            failed = Sample(len(self._objects.program.schedules.failed_runs))
            yield Metric(
                "totora_failed_timers", "gauge", "Failed timers that wait for an operator.", (failed,)
            )

    def _of_calls(self) -> Iterator[Metric]:
        calls = self._calls.values()
        yield Metric(
            "totora_calls",
            "counter",
            "Executions of a command or query on this node.",
            tuple(Sample(sum(each.counts), each.labels, "_total") for each in calls),
        )
        yield Metric(
            "totora_call_errors",
            "counter",
            "Executions of a command or query that raised an exception or were interrupted.",
            tuple(Sample(each.errors, each.labels, "_total") for each in calls),
        )
        yield Metric(
            "totora_call_duration_seconds",
            "histogram",
            "Duration of the execution of a command or query, without waiting for the network or the disk.",
            tuple(
                sample
                for each in calls
                if any(each.counts)
                for sample in buckets(each.durations(), each.labels)
            ),
        )

    def _of_queues(self) -> Iterator[Metric]:
        jobs: list[Sample] = []
        dead: list[Sample] = []
        waiting_ages: list[Sample] = []
        taken_ages: list[Sample] = []
        for queue in self.queues():
            labels = {"queue": queue.name}
            count = queue.jobs
            states = {"waiting": count.waiting, "taken": count.taken, "delayed": count.delayed}
            jobs += (Sample(value, labels | {"state": state}) for state, value in states.items())
            if queue.dead_letters is not None:
                dead.append(Sample(queue.dead_letters, labels))
            waiting_ages.append(Sample(queue.waiting_s, labels))
            taken_ages.append(Sample(queue.taken_s, labels))
        yield Metric(
            "totora_jobs", "gauge", "Jobs in a queue that wait, are taken, or are delayed.", tuple(jobs)
        )
        yield Metric("totora_dead_letters", "gauge", "Jobs that a queue no longer delivers.", tuple(dead))
        yield Metric(
            "totora_oldest_job_age_seconds",
            "gauge",
            "The longest time that a job has been waiting for a worker, at most since this node loaded its state.",
            tuple(waiting_ages),
        )
        yield Metric(
            "totora_oldest_taken_job_age_seconds",
            "gauge",
            "The longest time that a worker has had a job that is not done, at most since this node has started.",
            tuple(taken_ages),
        )

    def _of_tables(self) -> Metric:
        rows = (
            Sample(store.rows.count, {"table": f"{name}.{store.name}"})
            for name, replica in self._objects.listed.items()
            for store in stores_of(replica).values()
            if store.keys is not None
        )
        return Metric("totora_table_rows", "gauge", "Rows in a table.", tuple(rows))
