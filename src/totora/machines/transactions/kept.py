"""`KeptRecords`: finds a command that changes a record of an earlier call, for example one from a cache.

Such a record is only a copy, so the change would be lost. Records are ordinary objects that report no change. So all those
that the program still has are compared before and after a command. Usually there is none.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

from msgspec import Raw, msgpack

from ...errors import ConfigurationError
from .draft import Codec, Draft
from .held import Held

CHEAP_MAX: Final = 10_000
"""More kept values of one table give a warning, because comparing them takes milliseconds."""

Watched: TypeAlias = list[tuple[str, Codec, list[object], Sequence[Raw | None]]]
"""The label and codec of each table, its kept values, and the content of each."""

_split: Final = msgpack.Decoder(list[Raw]).decode


class KeptRecords:
    """The records, and parts of records, that something referred to when their call ended. Any thread may add some."""

    def __init__(self) -> None:
        self._held: Final[dict[tuple[str, frozenset[type]], tuple[Codec, Held]]] = {}
        """By the label and the classes of a table. Its store would keep all rows in memory after a restore has replaced them."""

    def add(self, drafts: Iterable[Draft]) -> None:
        """The call with these drafts has ended."""
        for draft in drafts:
            if (codec := draft.store.codec).may_change:
                if (key := (draft.store.label, codec.changing)) not in self._held:
                    self._held.setdefault(key, (codec, Held(codec.changing)))
                self._held[key][1].add(list(draft.values.values()))

    def watch(self) -> Watched:
        """A command begins that may use kept values."""
        watched: Watched = []
        for (label, _), (codec, held) in self._held.copy().items():
            if held.values and (values := held.current()):
                watched.append((label, codec, values, _contents(codec, values)))
                if len(values) > CHEAP_MAX:
                    text = (
                        f"the program keeps more than {CHEAP_MAX} records of {label} between calls, which slows "
                        "its commands: keep keys, frozen records, or copies from copy.deepcopy()"
                    )
                    warnings.warn(text, RuntimeWarning, stacklevel=1)
        return watched


def require_unchanged(watched: Watched, drafts: Iterable[Draft]) -> None:
    """Raises ConfigurationError if the command with these drafts has changed one of the values, and does not store it."""
    changed = {
        id(value): label
        for label, codec, values, before in watched
        if (after := _contents(codec, values)) != before
        for value, old, new in zip(values, before, after, strict=True)
        if old != new
    }
    for draft in drafts if changed else ():
        codec = draft.store.codec
        for value in filter(codec.content_of, draft.written.values()):
            for stored in codec.mutable_objects(value):
                changed.pop(id(stored), None)
    for label in changed.values():
        raise ConfigurationError(
            f"a value of {label} was kept from an earlier call, so its change would be lost: keep its key "
            "instead, and read the row again in each command"
        )


def _contents(codec: Codec, values: list[object]) -> Sequence[Raw | None]:
    """The content of each value, or None if it has no encoding. One call encodes them all, if that is possible."""
    if (whole := codec.content_of(values)) is not None:
        return _split(whole)
    return [None if each is None else Raw(each) for each in map(codec.content_of, values)]
