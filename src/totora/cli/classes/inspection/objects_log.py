"""The extension of `totora log` for replicated objects: it decodes their calls and effects."""

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from ....classes.objects import Objects
from ....classes.store.effects import Effects
from ....raft.core.batch import Batch
from ....types import LogIndex
from ...inspection.calls import Call, CallReader
from ...inspection.effect_text import Effect
from ...inspection.entries import CallEffects, LogDecoder
from .effects import EffectsFormat
from .pairing import EffectsOfCalls
from .typed_calls import TypedCallReader


class ObjectsLog(LogDecoder):
    """Decodes the calls of replicated objects in a log, and finds the effects of each.

    objects: the user's objects. With None, values are decoded without their types.
    """

    def __init__(self, objects: Sequence[Any] | None) -> None:
        whole = None if objects is None else Objects(objects)
        self.objects = [] if whole is None else list(whole.objects)
        self.commands = [] if whole is None else list(whole.program.stored.commands)
        self.calls = CallReader() if whole is None else TypedCallReader(whole)
        self._effects: Final = EffectsOfCalls()
        self._format: Final = EffectsFormat(whole, self.calls)

    def add(self, batch: Batch) -> None:
        self._effects.add(batch)

    def effects_of(self, index: LogIndex) -> CallEffects | None:
        effects = self._effects.of(index)
        return None if effects is None else _Formatted(effects, self._format)


class _Formatted(NamedTuple):
    effects: Effects
    format: EffectsFormat

    def outcome(self, call: Call | None) -> dict[str, Any] | None:
        return self.format.outcome(call, self.effects)

    def changes(self) -> Iterator[Effect]:
        return self.format.effects(self.effects)
