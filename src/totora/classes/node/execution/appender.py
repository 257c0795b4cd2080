"""`Appender`: appends effects with their calls. Large effects take several iterations of the event loop."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec import Struct

from ....config import Settings
from ....raft.core.events import EffectsProposed, Proposed
from ....raft.core.messages import TRY_AGAIN
from ....raft.session.engine import Engine
from ....state.execution.pacing import Pieces, piece_bytes_for
from ....state.execution.pieces import is_last_piece
from ....state.execution.work import Part
from ....types import LogIndex, Term
from ...store.effects import RangeItem, encode_effects, pieces_of
from .answers import Answers

Basis = tuple[Term, int, int]
"""The term, version and feature level with which calls were executed (`EffectsProposed.basis`)."""


class Appending(Struct):
    """The effects that are being appended, until the Raft core gets their last chunk.

    parts: the calls that follow the effects. It is empty if the chunks hold copied rows or schema changes, which belong
        to no call.
    """

    pieces: Pieces
    parts: Sequence[Part]
    basis: Basis


class Appender:
    """Appends effects to the log in chunks, followed by their calls.

    Call `begin`, and then `step` until it is no longer busy. Each proposal has got its response or its entries by then.

    appending: the work in progress, or None.
    last_index: the index of the last call that it has appended.
    ranges_index: the index of the last chunk of copied rows or schema changes.
    """

    def __init__(self, engine: Engine, settings: Settings) -> None:
        self._engine: Final = engine
        self._log: Final = engine.raft.state.log
        self._settings: Final = settings
        self._piece_bytes: Final = piece_bytes_for(settings)
        self.answers: Final = Answers()
        self.appending: Appending | None = None
        self.last_index: LogIndex = 0
        self.ranges_index: LogIndex = 0

    @property
    def is_busy(self) -> bool:
        return self.appending is not None

    @property
    def can_step(self) -> bool:
        """Whether effects are being appended, and their next chunk need not wait for a commit."""
        return self.appending is not None and not self.appending.pieces.must_wait

    def begin(self, parts: Sequence[Part], basis: Basis) -> None:
        items: list[bytes] = []
        for part in parts:
            items += part.items
        all_pieces = partial(pieces_of, items, self._piece_bytes)
        self.appending = Appending(Pieces(self._engine, self._settings, all_pieces), parts, basis)

    def begin_ranges(self, ranges: Sequence[RangeItem], basis: Basis) -> None:
        all_pieces = partial(pieces_of, list(map(encode_effects, ranges)), self._piece_bytes, are_ranges=True)
        self.appending = Appending(Pieces(self._engine, self._settings, all_pieces), (), basis)

    def step(self) -> bool:
        """Append the next chunks of effects, and after the last chunk their calls.

        Returns False if the Raft core has refused any of them.
        """
        appending = self.appending
        assert appending is not None, "it has begun"
        has_begun = appending.pieces.after > 0
        if has_begun and not self.can_step:
            return True
        pieces = appending.pieces.take()
        if is_last_piece(pieces[-1]):
            # Clear `appending` before the append, because the Raft core's responses may call the appender again.
            self.appending = None
            if appending.parts:
                return self._append_with_calls(appending, pieces)
        return self._append_pieces(appending, pieces)

    def _append_with_calls(self, appending: Appending, pieces: list[bytes]) -> bool:
        """Append the last chunks of effects together with their calls, and return whether all were appended.

        The core responds to each of the proposals, also if it refuses them.
        """
        expected_index = self._log.last_index + len(pieces)
        proposals: list[Proposed] = []
        for part in appending.parts:
            proposals.append(part.proposal)
            expected_index += part.proposal.count
        self._engine.append(EffectsProposed(appending.basis, appending.pieces.after, pieces, proposals))
        self.last_index = self._log.last_index
        if self._log.summary.last_user_index != expected_index:
            return False
        term, _, _ = appending.basis
        self.answers.add(appending.parts, expected_index, term)
        return True

    def _append_pieces(self, appending: Appending, pieces: list[bytes]) -> bool:
        expected_index = self._log.last_index + len(pieces)
        if not appending.parts:
            self.ranges_index = expected_index
        self._engine.append(EffectsProposed(appending.basis, appending.pieces.after, pieces, []))
        appending.pieces.after = self._log.last_index
        if self._log.last_index == expected_index:
            return True
        for part in self.cancel():  # The core has not seen these proposals, so it has not responded.
            self._engine.refuse(part.proposal, TRY_AGAIN)
        return False

    def cancel(self) -> Sequence[Part]:
        """Stop appending, and return the calls that were to follow.

        The next entry invalidates the chunks of effects that are already in the log.
        """
        appending = self.appending
        self.appending = None
        return () if appending is None else appending.parts
