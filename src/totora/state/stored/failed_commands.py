"""`FailureRecorder`: remembers failed commands that a stored machine would get again after a crash.

A stop records them too. The next successful command makes the record needless, so a busy node does not write it.
"""

from functools import partial

from ...raft.node.node_context import NodeContext
from ...raft.storage.audit import FailedCommands
from .state import StoredState


class FailureRecorder:
    def __init__(self, node: NodeContext, state: StoredState) -> None:
        self._audit = node.opened.audit
        self._keeper = node.ports.keeper
        self._state = state
        self._seen: FailedCommands | None = None
        """The failed commands that the last tick has seen."""
        self._is_writing = False

    def tick(self) -> None:
        """Write the latest failed commands to the audit file, once they have not changed for a whole tick.

        If the write fails, the next tick tries again.
        """
        failed = self._state.failed
        is_due = failed == self._seen and failed not in (None, self._audit.stored.failed)
        self._seen = failed
        if is_due and not self._is_writing:
            self._is_writing = True
            self._keeper.submit(partial(self._state.record_failed, self._audit), self._written)

    def _written(self, _: None, error: BaseException | None) -> None:
        self._is_writing = False
