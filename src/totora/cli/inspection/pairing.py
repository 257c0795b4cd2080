"""`EffectsOfCalls`: finds the effects that belong to each call of a log, also if the reader begins in the middle."""

from __future__ import annotations

from typing import Final

from ...aio.api.backend import Backend
from ...core.batch import Batch, Kind
from ...core.rules import Rule
from ...errors import Compacted, OutOfRange
from ...machines.store.effects import GROUP_MAX, Effects, EffectsReader, is_first_piece
from ...types import LogIndex


class EffectsOfCalls:
    """Pass it each batch before you ask for its calls. A batch may come twice."""

    def __init__(self) -> None:
        self._reader: Final = EffectsReader()
        self._last_index: LogIndex = 0
        self._effects: list[Effects | None] | None = None
        self.migrations: list[Effects] = []
        """Those that take effect with the latest batch."""

    def add(self, batch: Batch) -> None:
        if batch.last_index <= self._last_index:
            return
        self._last_index = batch.last_index
        self.migrations = self._reader.of_migrations(batch) or []
        try:
            self._effects = self._reader.read(batch)
        except ValueError:  # The log begins after their first piece.
            self._reader.clear()
            self._effects = None

    def of(self, index: LogIndex) -> Effects | None:
        """None: every node executes this call of the latest batch, or the log no longer has its effects."""
        return None if self._effects is None else self._effects[index - self._last_index - 1]

    async def begin_at(self, log: Backend, index: LogIndex) -> None:
        """Read the earlier batches of a cluster on which the calls from this index on depend."""
        earlier: list[Batch] = []
        calls = 0
        while index > 1 and calls <= GROUP_MAX:
            try:
                (batch, *_), _ = await log.load_page(index - 1, index - 1, None)
            except (Compacted, OutOfRange):
                return
            if batch.rules < Rule.EFFECTS or batch.kind not in (Kind.ENTRIES, Kind.EFFECTS):
                return
            earlier.append(batch)
            if batch.kind == Kind.EFFECTS and is_first_piece(batch.only_payload()):
                for each in reversed(earlier):
                    self.add(each)
                return
            index, calls = batch.first_index, calls + 1 if batch.kind == Kind.ENTRIES else 0
