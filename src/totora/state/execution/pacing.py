"""`Pieces`: lets a leader append much data in small steps, so that heartbeats and reads continue."""

from collections.abc import Callable, Iterator
from typing import Final

from ...config import Settings
from ...raft.core.batch import HEADER_BYTES
from ...raft.core.proposals import can_continue
from ...raft.core.roles import Leader
from ...raft.session.engine import Engine
from ...raft.session.groups import LENGTH_BYTES
from ...types import LogIndex
from .pieces import is_last_piece

PIECE_BYTES: Final = 256 << 10
STEP_BYTES: Final = 1 << 20
"""The total size of the chunks that a leader appends in one iteration of the event loop."""

UNCOMMITTED_BYTES: Final = 8 << 20
"""Further chunks wait while this much is not committed, so that heartbeats and other writes wait for little."""


def piece_bytes_for(settings: Settings) -> int:
    return min(settings.threshold(PIECE_BYTES), settings.join_limit_bytes - HEADER_BYTES - LENGTH_BYTES)


class Pieces:
    """Hands out the chunks of one large change, a few at a time, for the leader to append.

    all_pieces: returns an iterator that begins with the first chunk.
    after: the index of the last chunk in the log, or 0 if there is none. The caller sets it.
    """

    def __init__(self, engine: Engine, settings: Settings, all_pieces: Callable[[], Iterator[bytes]]) -> None:
        self._state: Final = engine.raft.state
        self._settings: Final = settings
        self._all: Final = all_pieces
        self._rest: Iterator[bytes] | None = None
        self.after: LogIndex = 0

    @property
    def must_wait(self) -> bool:
        """Whether further chunks must wait, because too much of the log is uncommitted. The first chunks never wait."""
        leader = self._state.role
        if not self.after or not isinstance(leader, Leader):
            return False
        return leader.uncommitted_bytes > self._settings.threshold(UNCOMMITTED_BYTES)

    def take(self) -> list[bytes]:
        """Return the chunks to append in this iteration of the event loop.

        They begin again with the first if another entry has come in between, such as a change of the members.
        """
        if self._rest is None or not self.after or not can_continue(self._state, self.after):
            self._rest = self._all()
            self.after = 0
        pieces = [next(self._rest)]
        while not is_last_piece(pieces[-1]):
            if len(pieces) * len(pieces[0]) >= self._settings.threshold(STEP_BYTES):
                return pieces
            pieces.append(next(self._rest))
        self._rest = None
        return pieces
