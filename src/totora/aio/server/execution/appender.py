"""`Appender`: appends effects with their calls. Large effects take several turns of the event loop."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from ....config import Settings
from ....core.batch import HEADER_BYTES
from ....core.events import EffectsProposed
from ....core.proposals import can_continue
from ....core.roles import Leader
from ....machines.store.changes import TypeAgreed
from ....machines.store.effects import RowRange, encode_effects, is_last_piece, pieces_of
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


@dataclass(slots=True)
class _Outgoing:
    """after: the last piece in the log; 0: there is none. pages: what the pieces hold if there are no parts."""

    parts: Sequence[Part]
    basis: Basis
    pieces: Iterator[bytes]
    after: LogIndex = 0
    pages: Sequence[RowRange | TypeAgreed] = ()


class Appender:
    """Call `begin`, and then `step` until it is no longer busy. Each proposal has got its response or its entries by then.

    last_index: the last call that it has appended. pages_index: the last piece of pages.
    """

    def __init__(self, engine: Engine, settings: Settings) -> None:
        self._engine, self._state = engine, engine.raft.state
        self._piece_bytes: Final = piece_bytes_for(settings)
        self._step_bytes, self._uncommitted_bytes = map(settings.threshold, (STEP_BYTES, UNCOMMITTED_BYTES))
        self._outgoing: _Outgoing | None = None
        self.answers: Final = Answers()
        self.last_index: LogIndex = 0
        self.pages_index: LogIndex = 0

    @property
    def is_busy(self) -> bool:
        return self._outgoing is not None

    @property
    def can_step(self) -> bool:
        """Whether it is busy, and need not wait for a commit."""
        role = self._state.role
        is_full = isinstance(role, Leader) and role.uncommitted_bytes > self._uncommitted_bytes
        return self._outgoing is not None and not (self._outgoing.after and is_full)

    def begin(self, parts: Sequence[Part], basis: Basis) -> None:
        items = [item for part in parts for item in part.items]
        self._outgoing = _Outgoing(parts, basis, pieces_of(items, self._piece_bytes))

    def begin_pages(self, pages: Sequence[RowRange | TypeAgreed], basis: Basis) -> None:
        pieces = pieces_of(list(map(encode_effects, pages)), self._piece_bytes, are_pages=True)
        self._outgoing = _Outgoing((), basis, pieces, pages=pages)

    def step(self) -> bool:
        """Append the next pieces, and after the last one the calls. Returns False if the core has refused a proposal."""
        outgoing, log = self._outgoing, self._state.log
        assert outgoing is not None, "it has begun"
        if not can_continue(self._state, outgoing.after):  # For example, the members have changed in between.
            if outgoing.pages:
                self.begin_pages(outgoing.pages, outgoing.basis)
            else:
                self.begin(outgoing.parts, outgoing.basis)
            return True
        if not self.can_step:
            return True
        pieces = [next(outgoing.pieces)]
        while not is_last_piece(pieces[-1]) and len(pieces) * self._piece_bytes < self._step_bytes:
            pieces.append(next(outgoing.pieces))
        proposals = [part.proposal for part in outgoing.parts] if is_last_piece(pieces[-1]) else []
        expected = log.last_index + len(pieces) + sum(each.count for each in proposals)
        if outgoing.pages:
            self.pages_index = expected
        if is_last_piece(pieces[-1]):
            self._outgoing = None
        self._engine.append(EffectsProposed(outgoing.basis, outgoing.after, pieces, proposals))
        outgoing.after = log.last_index
        if proposals:
            self.last_index = log.last_index
            if log.summary.last_user_index != expected:
                return False
            self.answers.add(outgoing.parts, expected, outgoing.basis[0])
            return True
        if log.last_index != expected:
            for part in self.cancel():
                self._engine.refuse(part.proposal, "transfer")
            return False
        return True

    def cancel(self) -> Sequence[Part]:
        """Give up, and return the proposals. The next entry makes their pieces void."""
        outgoing, self._outgoing = self._outgoing, None
        return () if outgoing is None else outgoing.parts
