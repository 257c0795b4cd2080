"""`Answers`: lets the leader answer a client as soon as its calls are committed, and apply them afterwards.

A later linearizable or lease read sees their effects, because it waits for its read index. Calls with an idempotency
key, imports, and calls with more than 16 KiB of effects are answered when they are applied.
"""

from collections.abc import Sequence
from typing import Final

from ....state.execution.work import Part
from ....types import LogIndex, Term
from ...effects.applying import known_outcomes

EFFECTS_BYTES_MAX: Final = 16 << 10
"""The largest effects whose caller is answered at the commit, which decodes them a second time.

The caller of larger effects waits until they are applied.
"""


class Answers:
    """The effects of the batches that this leader has appended and not applied yet. The executor limits their number.

    batches: the term and the effects of each, by its first index. Other modules only read it.
    """

    def __init__(self) -> None:
        self.batches: Final[dict[LogIndex, tuple[Term, list[bytes]]]] = {}

    def add(self, parts: Sequence[Part], last_index: LogIndex, term: Term) -> None:
        """Keep the effects of these proposals, which were just appended and end at `last_index`."""
        first_index = last_index + 1
        for part in reversed(parts):
            first_index -= len(part.items)
            if sum(map(len, part.items)) <= EFFECTS_BYTES_MAX:
                self.batches[first_index] = term, part.items

    def take(self, index: LogIndex, term: Term) -> list[object] | None:
        """Return the outcomes of the batch that begins with this entry.

        Returns None if they are known only when it is applied.
        """
        appended_term, items = self.batches.pop(index, (0, []))
        return known_outcomes(items) if appended_term == term else None

    def forget(self, applied_index: LogIndex) -> None:
        """Drop the effects of the batches that are applied.

        `take` removes only those of directly connected clients, and not those of callers in this process or at other
        nodes.
        """
        for index in list(self.batches):
            if index <= applied_index:
                del self.batches[index]

    def clear(self) -> None:
        self.batches.clear()
