"""`EffectsOfCalls`: finds the effects that belong to each call of a log."""

from typing import Final

from ....classes.store.changes import Change
from ....classes.store.effects import (
    Effects,
    EffectsReader,
    OwnChanges,
    decode_noted_items,
)
from ....raft.core.batch import Batch
from ....types import LogIndex


class EffectsOfCalls:
    """Finds the effects that the leader has logged for each call.

    Pass each batch to `add` before you ask about its calls. A batch may come twice.
    """

    def __init__(self) -> None:
        self._reader: Final = EffectsReader(decode_noted_items)
        self._last_index: LogIndex = 0
        self._effects: list[Effects | None] | None = None
        self.migrations: list[Effects] = []
        """The effects of the migrations that take effect with the latest batch."""

    def add(self, batch: Batch) -> None:
        if batch.last_index <= self._last_index:
            return
        self._last_index = batch.last_index
        self.migrations = self._reader.of_migrations(batch) or []
        try:
            self._effects = self._reader.read(batch)
        except ValueError:
            # The effects cannot be read if the log begins after their first chunk.
            self._reader.clear()
            self._effects = None

    @property
    def own_changes(self) -> list[Change]:
        """The changes that the leader has made with the latest batch by itself, without a call."""
        return [
            change for each in self._reader.ranges if isinstance(each, OwnChanges) for change in each.changes
        ]

    def of(self, index: LogIndex) -> Effects | None:
        """Return the effects of the call at this index of the latest batch.

        Returns None if every node executes the call, or if the log no longer has its effects.
        """
        return None if self._effects is None else self._effects[index - self._last_index - 1]
