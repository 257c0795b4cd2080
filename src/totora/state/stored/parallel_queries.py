"""`ParallelQueries`: runs the queries of a `SqliteMachine` in the node's threads for calls, beside its commands.

A query begins after its read index is applied, and the machine commits only what the cluster has committed. So it is
linearizable, even if it sees a run of commands whose end the event loop has not noticed yet.
"""

from collections.abc import Callable, Iterable
from typing import Final, override

from ...errors import RaftError
from ...raft.system.worker import ignore
from ...version_numbers import program_of
from ..apply.applier import SLICE_NS, SLICE_STEPS_MAX
from ..apply.calls import Calls
from ..apply.long_calls import LongCalls
from ..apply.query_runner import Host
from ..apply.query_scheduler import QueryScheduler
from ..apply.query_source import Method, Reading
from ..apply.threaded_queries import ThreadedQueries
from ..machine.view import View
from ..machine.waiters import Waiters
from ..supervision.supervisor import Supervisor
from .data import StoredData
from .jobs import Jobs
from .local import LocalStored
from .readers import QueryThreads, Readers


class ParallelQueries(QueryScheduler):
    """Schedules the queries of a `SqliteMachine` in threads beside its commands.

    Queries wait while the machine lacks the version in force. After a start or a restore, it learns that version with
    the next job of its thread.
    """

    def __init__(
        self,
        local: LocalStored,
        calls: Calls,
        host: Host,
        long_calls: LongCalls,
        jobs: Jobs,
        supervisor: Supervisor,
        threads: QueryThreads,
    ) -> None:
        threaded = ThreadedQueries(_Source(local.data, threads), calls, supervisor, host)
        super().__init__(local, calls, threaded, host, SLICE_STEPS_MAX, SLICE_NS, long_calls)
        self._local: Final = local
        self._readers: Final = threads.readers
        self._jobs: Final = jobs
        self._wake: Final = host.wake
        self._awaits_version = False

    @property
    @override
    def has_ready(self) -> bool:
        return super().has_ready and not self._awaits_version

    @property
    @override
    def do_commands_wait(self) -> bool:
        return self._readers.do_commands_wait

    @override
    def answer(self) -> None:
        if self._local.data.has_version(program_of(self._local.time.version)):
            super().answer()
        else:
            self._awaits_version = True
            self._jobs.submit(ignore, self._version_used)

    def _version_used(self, _: None) -> None:
        self._awaits_version = False
        self._wake()


class _Source:
    """Tells the query scheduler how to run the queries of an on-disk state machine. Implements `QuerySource`."""

    survives_restore = False

    def __init__(self, data: StoredData, threads: QueryThreads) -> None:
        self._data: Final = data
        self._readers: Final = threads.readers
        self.threads_max = threads.total_max
        self.threads_per_method_max = threads.per_method_max

    def analyze(self, message: type) -> Method:
        # No query counts as short, because any query may wait for the disk, and must not block the event loop.
        return Method(message.__name__, is_own=False, is_short=False, may_get_thread=True, is_pinned=False)

    def message_to_decode_later(self, query: bytes) -> type | None:
        return None

    def ask_for_client(self, ask: Callable[[object], object], query: object) -> object:
        raise AssertionError("no query counts as short")

    def begin_reading(self, read_time: Callable[[], int] | None) -> Reading:
        return _Reading(self._data, self._readers)

    def pins_all(self) -> bool:
        return False

    def waiters(self) -> Iterable[Waiters]:
        return ()

    def is_passive(self, error: RaftError) -> bool:
        return True

    def interrupt_abandoned(self) -> None:
        self._readers.interrupt_abandoned()


class _Reading:
    """Runs one group of queries on an on-disk state machine. Implements `Reading`.

    The state need not be copied, because the database itself keeps the version that these queries see.
    """

    def __init__(self, data: StoredData, readers: Readers) -> None:
        self._data: Final = data
        slow = self._slow = list[View]()
        self._group: Final = readers.new_group(lambda: any(view.is_abandoned for view in slow))

    def new_view(self, method: Method) -> View:
        return View(is_pinned=False)

    def run(self, job: Callable[[], None]) -> None:
        try:
            job()
        finally:
            self._group.close()

    def ask(self, view: View, decode: Callable[[], object], *, is_for_client: bool) -> object:
        try:
            return self._group.run(self._data.run_query, decode())
        except Exception as error:
            if self._data.stops_query(error):
                view.damage = error
            raise

    def keep(self, view: View) -> None:
        self._slow.append(view)
