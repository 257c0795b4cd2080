"""`OwnSnapshot`: begins a snapshot that a node needs after a change of Python or SQLite."""

from collections.abc import Callable
from typing import Final

from ....errors import RaftError
from ....raft.core.summary import Snapshot
from ..context import Context

RETRY_NS: Final = 3_600_000_000_000
"""The pause after a snapshot that has failed. It is long, because each attempt may fill the disk."""


class OwnSnapshot:
    """Begins a snapshot as soon as the node can. The node serves meanwhile, so a failure prevents nothing.

    may_save: whether the state may be saved now.
    """

    def __init__(self, context: Context, may_save: Callable[[], bool]) -> None:
        self._context, self._may_save = context, may_save
        self._next_ns = 0

    def request(self) -> None:
        """Begin a snapshot unless one is running or has failed lately. Call this regularly until the snapshot exists."""
        context, now = self._context, self._context.clock.now_ns()
        is_busy = context.saver.is_busy or context.progress.is_restoring
        if now >= self._next_ns and context.local.halt_reason is None and self._may_save() and not is_busy:
            self._next_ns = now + RETRY_NS
            context.engine.snapshot(self._next_ns, self._ended)

    def _ended(self, outcome: Snapshot | RaftError) -> None:
        if isinstance(outcome, Snapshot):
            self._next_ns = 0
