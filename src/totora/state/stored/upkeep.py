"""`Upkeep`: the parts that watch the data of a stored machine while its node runs."""

from collections.abc import Callable, Iterable
from typing import Final

from msgspec.structs import replace

from ...raft.core.batch import Batch
from ...raft.node.health.state_health import Fault
from ...raft.node.node_context import NodeContext
from ...reasons import Explanation
from ...types import NodeStatus
from ..replica.judging.rights import Condition
from ..replica.replica import Replica
from .auditor import StoredAuditor
from .damaged_file import DamagedFile
from .engine_snapshot import EngineSnapshot
from .engines import EngineCheck
from .failed_commands import FailureRecorder
from .file_checker import FileChecker
from .local import LocalStored
from .long_calls import StoredLongCalls
from .outside_readers import OutsideReaders
from .rebuilding import Rebuilder


class Upkeep:
    """Runs the periodic checks that every stored machine needs, and reports what they have found.

    on_slow: gets the name and the duration of a long call.

    engines: compares the database engines of the members.
    checker: checks the file of the data.
    long_calls: notices a call that keeps the machine's thread busy.
    prepare_batch: returns whether programs that read the file allow the next batch; see `OutsideReaders.prepare_batch`.
    """

    def __init__(
        self,
        node: NodeContext,
        local: LocalStored,
        replica: Replica,
        auditor: StoredAuditor,
        on_slow: Callable[[str, int], None],
    ) -> None:
        context, data = replica.context, local.data
        self._log: Final = node.log
        self._data: Final = data
        self._auditor: Final = auditor
        self._checkpoints: Final = replica.checkpoints
        self.engines: Final = EngineCheck(node, data.engine, data.scripts, data.processor)
        auditor.rights.define(Condition.OTHER_ENGINE, lambda: self.engines.difference)
        self._failures: Final = FailureRecorder(node, local.stored_state)
        self.long_calls: Final = StoredLongCalls(node, local, context.progress, on_slow)
        self._rebuilder: Final = Rebuilder(node, context, local, auditor)
        self.checker: Final = FileChecker(context, local, auditor, node.ports.calls)
        self._damaged_file: Final = DamagedFile(context, local, auditor)
        self._engine_snapshot: Final = EngineSnapshot(context, data, auditor)
        self._outside_readers: Final = OutsideReaders(
            context, local, auditor, self.checker, is_real=node.ports.missing_file is not None
        )
        self.prepare_batch: Final = self._outside_readers.prepare_batch
        if data.problem is not None:
            node.log("error", "data_check_failed", why=data.problem)

    def start(self) -> None:
        self._damaged_file.start()
        self._outside_readers.review()

    def passed(self, batch: Batch) -> None:
        """Take note of an internal entry of a leader, which the applier has passed."""
        self._auditor.reached(batch)
        self.engines.passed(batch)

    def tick(self) -> None:
        self.engines.tick()
        self._failures.tick()
        self._rebuilder.tick()
        self.checker.tick()
        self._damaged_file.tick()
        self._outside_readers.tick()
        self._engine_snapshot.tick()
        self.long_calls.tick()
        self._log_overdue_queries()
        self._checkpoints.remove_overtaken()

    def _log_overdue_queries(self) -> None:
        threads = self._data.query_threads
        while threads is not None and threads.readers.overdue:
            self._log("warning", "wal_limit_reached", call=threads.readers.overdue.popleft())

    def describe(self, status: NodeStatus) -> NodeStatus:
        if (problem := self.long_calls.problem()) is None:
            return status
        return replace(status, stuck=(*status.stuck, f"node {status.id} {problem}"))

    def warning(self) -> Explanation | None:
        difference = self.engines.difference
        return self._auditor.warning or (Explanation(difference) if difference else None)

    def faults(self) -> Iterable[Fault]:
        yield from self._outside_readers.faults()
        if (problem := self.checker.failure) is not None:
            yield Fault("data_check", f"has data that failed its check: {problem}")
