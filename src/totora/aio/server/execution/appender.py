"""`Appender`: appends effects with their calls. Large effects take several turns of the event loop."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, TypeAlias

from ....config import Settings
from ....core.batch import HEADER_BYTES
from ....core.events import EffectsProposed
from ....core.proposals import can_continue
from ....core.roles import Leader
from ....machines.store.effects import RangeItem, encode_effects, is_last_piece, pieces_of
from ....session.engine import Engine
from ....session.groups import LENGTH_BYTES
from ....types import LogIndex, Term
from .answers import Answers
from .waiting import Part

PIECE_BYTES: Final = 256 << 10
STEP_BYTES: Final = 1 << 20
"""So much is appended in one turn of the event loop."""

UNCOMMITTED_BYTES: Final = 8 << 20
"""Further pieces wait while this much is not committed, so that heartbeats and other writes wait for little."""

Basis: TypeAlias = tuple[Term, int, int]
"""See `EffectsProposed.basis`."""


def piece_bytes_for(settings: Settings) -> int:
    return min(settings.threshold(PIECE_BYTES), settings.batch_limit_bytes - HEADER_BYTES - LENGTH_BYTES)


class Pieces:
    """The pieces of one set of effects, on their way into the log. all_pieces: gives them from the first one.

    after: the last one in the log, which the caller sets; 0: there is none.
    """

    def __init__(self, engine: Engine, settings: Settings, all_pieces: Callable[[], Iterator[bytes]]) -> None:
        self._state, self._settings, self._all = engine.raft.state, settings, all_pieces
        self._rest: Iterator[bytes] | None = None
        self.after: LogIndex = 0

    @property
    def must_wait(self) -> bool:
        role, threshold = self._state.role, self._settings.threshold
        return (
            self.after > 0
            and isinstance(role, Leader)
            and role.uncommitted_bytes > threshold(UNCOMMITTED_BYTES)
        )

    def take(self) -> list[bytes]:
        """Those for this turn. They begin again if another entry has come in between, such as a change of the members."""
        if self._rest is None or not can_continue(self._state, self.after):
            self._rest, self.after = self._all(), 0
        pieces = [next(self._rest)]
        while not is_last_piece(pieces[-1]):
            if len(pieces) * len(pieces[0]) >= self._settings.threshold(STEP_BYTES):
                return pieces
            pieces.append(next(self._rest))
        self._rest = None
        return pieces


class Appender:
    """Call `begin`, and then `step` until it is no longer busy. Each proposal has got its response or its entries by then.

    last_index: the last call that it has appended. ranges_index: the last piece of row ranges.
    """

    def __init__(self, engine: Engine, settings: Settings) -> None:
        self._engine, self._state = engine, engine.raft.state
        self._piece_bytes: Final = piece_bytes_for(settings)
        self._settings: Final = settings
        self._outgoing: Pieces | None = None
        self._parts: Sequence[Part] = ()
        """Empty: the pieces hold row ranges."""
        self._basis: Basis
        self.answers: Final = Answers()
        self.last_index: LogIndex = 0
        self.ranges_index: LogIndex = 0

    @property
    def is_busy(self) -> bool:
        return self._outgoing is not None

    @property
    def can_step(self) -> bool:
        """Whether it is busy, and need not wait for a commit."""
        return self._outgoing is not None and not self._outgoing.must_wait

    def begin(self, parts: Sequence[Part], basis: Basis) -> None:
        self._begin(parts, basis, [item for part in parts for item in part.items])

    def begin_ranges(self, ranges: Sequence[RangeItem], basis: Basis) -> None:
        self._begin((), basis, list(map(encode_effects, ranges)))

    def _begin(self, parts: Sequence[Part], basis: Basis, items: list[bytes]) -> None:
        pieces = partial(pieces_of, items, self._piece_bytes, are_ranges=not parts)
        self._outgoing, self._parts, self._basis = Pieces(self._engine, self._settings, pieces), parts, basis

    def step(self) -> bool:
        """Append the next pieces, and after the last one the calls. Returns False if the core has refused a proposal."""
        outgoing, log = self._outgoing, self._state.log
        assert outgoing is not None, "it has begun"
        if not self.can_step:
            return True
        pieces, parts, basis = outgoing.take(), self._parts, self._basis
        proposals = [part.proposal for part in parts] if is_last_piece(pieces[-1]) else []
        expected = log.last_index + len(pieces) + sum(each.count for each in proposals)
        if not parts:
            self.ranges_index = expected
        if is_last_piece(pieces[-1]):
            self._outgoing, self._parts = None, ()
        self._engine.append(EffectsProposed(basis, outgoing.after, pieces, proposals))
        outgoing.after = log.last_index
        if proposals:
            self.last_index = log.last_index
            if log.summary.last_user_index != expected:
                return False
            self.answers.add(parts, expected, basis[0])
            return True
        if log.last_index != expected:
            for part in self.cancel():
                self._engine.refuse(part.proposal, "transfer")
            return False
        return True

    def cancel(self) -> Sequence[Part]:
        """Give up, and return the proposals. The next entry makes their pieces void."""
        parts, self._parts, self._outgoing = self._parts, (), None
        return parts
