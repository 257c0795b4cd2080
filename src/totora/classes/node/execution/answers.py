"""`Answers`: lets the leader answer a client as soon as its calls are committed, and apply them afterwards.

A later linearizable or lease read sees their effects, because it waits for its read index. Calls with an idempotency
key, imports, and calls with more than 16 KiB of effects are answered when they are applied.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ....state.execution.work import Part
from ....types import LogIndex, Term
from ...effects.applying import known_outcomes

EFFECTS_BYTES_MAX: Final = 16 << 10
"""Larger effects are not decoded twice. Their caller waits until they are applied."""


class Answers:
    """The effects of the batches that this leader has appended and not applied yet. The executor limits their number.

    batches: the term and the effects of each, by its first index. Other modules only read it.
    """

    def __init__(self) -> None:
        self.batches: Final[dict[LogIndex, tuple[Term, list[bytes]]]] = {}

    def add(self, parts: Sequence[Part], last_index: LogIndex, term: Term) -> None:
        """These proposals are in the log, and end at this index."""
        first_index = last_index + 1
        for part in reversed(parts):
            first_index -= len(part.items)
            if sum(map(len, part.items)) <= EFFECTS_BYTES_MAX:
                self.batches[first_index] = term, part.items

    def take(self, index: LogIndex, term: Term) -> list[object] | None:
        """The outcomes of the batch that begins with this entry. None: they are known only when it is applied."""
        appended_term, items = self.batches.pop(index, (0, []))
        return known_outcomes(items) if appended_term == term else None

    def forget(self, applied_index: LogIndex) -> None:
        """Callers in this process and at other nodes never take their outcomes from here."""
        for index in list(self.batches):
            if index <= applied_index:
                del self.batches[index]

    def clear(self) -> None:
        self.batches.clear()
