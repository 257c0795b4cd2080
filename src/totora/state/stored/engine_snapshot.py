"""`EngineSnapshot`: takes a snapshot at the first start of a `SqliteMachine` with another SQLite or processor.

A rebuild repeats the entries after the last snapshot. Only the SQLite that has applied them is sure to give the same rows.
"""

from typing import Final

from ...raft.system.platforms import processors_differ
from ...raft.system.worker import ignore
from ..replica.context import Context
from .auditor import StoredAuditor
from .data import StoredData

RETRY_NS: Final = 3_600_000_000_000
"""The pause after a snapshot that has failed. It is long, because each attempt may fill the disk."""


class EngineSnapshot:
    """Takes a snapshot after a change of SQLite, and records that in `Audit.snapshot_engine`.

    The node serves meanwhile, so a failure prevents nothing.
    """

    def __init__(self, context: Context, data: StoredData, auditor: StoredAuditor) -> None:
        self._context, self._auditor, self._audit = context, auditor, auditor.audit
        self._engine: Final = data.engine if data.has_own_file else ""
        self._last_index = context.raft.log.last_index
        """The former SQLite may have applied the entries up to this one."""
        self._next_ns = 0
        if data.was_restored or not data.opened_index:
            # The present SQLite builds the whole file, so no extra snapshot is needed.
            self._audit.snapshot_engine = self._engine
        # Forget which SQLite has taken the last snapshot, because a return to the former SQLite needs a snapshot too.
        elif self._audit.snapshot_engine != self._engine or processors_differ(
            self._audit.processor, data.processor
        ):
            self._audit.snapshot_engine = ""
        self._audit.processor = data.processor if data.has_own_file else ""

    def tick(self) -> None:
        context, now = self._context, self._context.clock.now_ns()
        if self._audit.snapshot_engine == self._engine:
            return
        # The log may have become shorter, because a new leader can remove entries that were not committed.
        self._last_index = min(self._last_index, context.raft.log.last_index)
        if context.snapshot_index >= self._last_index:
            self._audit.snapshot_engine = self._engine
            self._audit.write()
        elif now >= self._next_ns and self._can_begin:
            self._next_ns = now + RETRY_NS
            context.engine.snapshot(self._next_ns, ignore)

    @property
    def _can_begin(self) -> bool:
        context = self._context
        if context.progress.applied_index < self._last_index or context.local.halt_reason is not None:
            return False
        return self._auditor.may("save") and not (context.saver.is_busy or context.progress.is_restoring)
