"""`LoggedEnvironments`: tells which Python and SQLite may execute each entry in the log of a running node."""

from ....raft.core.batch import Batch
from ....raft.core.environments import ANY, Changes, change_for, last_environment
from ....types import LogIndex
from ...fingerprint.environment import agree
from ..context import Context
from .audit_keeper import AuditKeeper


class LoggedEnvironments:
    """Reads the notes of the log. Where a leader has named no environment, that of the audit file stands in."""

    def __init__(self, context: Context, audit: AuditKeeper) -> None:
        self._raft, self._audit = context.raft, audit

    @property
    def changes(self) -> Changes:
        return self._raft.log.summary.environments

    def _resolved(self, environment: int) -> int:
        return environment or self._audit.unnamed_environment or ANY

    @property
    def in_force(self) -> int:
        """The environment of the next command that the leader appends."""
        return self._resolved(last_environment(self.changes))

    def of(self, batch: Batch) -> int:
        return self._resolved(change_for(self.changes, batch.first_index).environment)

    def last_foreign_to(self, environment: int) -> LogIndex:
        """Return the last entry that a node with this environment may not execute, or 0 if there is none."""
        index = self._raft.log.last_index
        while index:
            change = change_for(self.changes, index)
            if not agree(self._resolved(change.environment), environment):
                break
            index = max(change.first_index - 1, 0)
        return index
