"""`EngineSnapshot`: takes a snapshot at the first start of a `SqliteMachine` with another SQLite or processor.

A rebuild repeats the entries after the last snapshot. Only the SQLite that has applied them is sure to give the same rows.
So a single node also takes a snapshot after it has moved to a host with another SQLite.
"""

from functools import partial
from typing import Final

from ...raft.system.platforms import processors_differ
from ..replica.context import Context
from ..replica.saving.own_snapshot import OwnSnapshot
from .auditor import StoredAuditor
from .data import StoredData


class EngineSnapshot:
    """Takes a snapshot after a change of SQLite, and records that in `Audit.snapshot_engine`."""

    def __init__(self, context: Context, data: StoredData, auditor: StoredAuditor) -> None:
        self._context, self._auditor, self._audit = context, auditor, auditor.audit
        self._engine: Final = data.engine if data.has_own_file else ""
        self._last_index = context.raft.log.last_index
        """The former SQLite may have applied the entries up to this one."""
        self._snapshot = OwnSnapshot(context, partial(auditor.may, "save"))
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
        context = self._context
        if self._auditor.has_unsaved_original:
            self._snapshot.request()
        if self._audit.snapshot_engine == self._engine:
            return
        # The log may have become shorter, because a new leader can remove entries that were not committed.
        self._last_index = min(self._last_index, context.raft.log.last_index)
        if context.snapshot_index >= self._last_index:
            self._audit.snapshot_engine = self._engine
            self._audit.write()
        elif context.progress.applied_index >= self._last_index:
            self._snapshot.request()
