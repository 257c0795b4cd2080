"""`KeptRecords`: finds a command that changes a record of an earlier call, for example one from a cache.

Such a record is only a copy, so the change would be lost. Records are ordinary objects that report no change. So all those
that the program still has are compared before and after a command. Usually there is none.

No command leaves such a copy changed without storing it. Otherwise its retry would change nothing, and pass.
"""

from __future__ import annotations

import warnings
from collections.abc import Collection, Iterable
from itertools import repeat
from operator import is_not
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import force_setattr

from ...errors import ConfigurationError
from ...schema.type_info import fields_of
from .draft import Draft
from .held import Held

CHEAP_MAX: Final = 1_000
"""More kept values of one table give a warning, because comparing them takes milliseconds."""
_DELETED: Final = object()


class KeptRecords:
    """The records, and parts of records, that something referred to when their call ended. Any thread may add some."""

    def __init__(self) -> None:
        self._held: Final[dict[tuple[str, frozenset[type]], Held]] = {}
        """By the label and the classes of a table. Its store would keep all rows in memory after a restore has replaced them."""

    def add(self, drafts: Iterable[Draft]) -> None:
        """The call with these drafts has ended."""
        for draft in drafts:
            if (codec := draft.store.codec).may_change:
                if (key := (draft.store.label, codec.changing)) not in self._held:
                    self._held.setdefault(key, Held(codec.changing))
                self._held[key].add(list(draft.values.values()))

    def watch(self) -> list[Watched]:
        """A command begins that may use kept values."""
        watched: list[Watched] = []
        for (label, changing), held in self._held.copy().items():
            if held.values and (values := held.current()):
                watched.append(Watched(label, changing, values))
                if len(values) > CHEAP_MAX:
                    text = (
                        f"the program keeps more than {CHEAP_MAX} records of {label} between calls, which slows "
                        "its commands: keep keys, frozen records, or copies from copy.deepcopy()"
                    )
                    warnings.warn(text, RuntimeWarning, stacklevel=1)
        return watched


class Watched:
    """The kept values of one table and those inside them, each with the parts that it had when a command began."""

    def __init__(self, label: str, changing: frozenset[type], values: list[object]) -> None:
        self.label: Final = label
        self._before: Final[dict[int, tuple[Any, list[Any]]]] = {}
        for value in values:
            if type(value) in changing and id(value) not in self._before:
                self._before[id(value)] = value, (parts := _parts(value))
                values += parts

    def changed(self) -> set[int]:
        """The `id` of each value that has other parts now."""
        return {
            key
            for key, (value, before) in self._before.items()
            if len(now := _parts(value)) != len(before) or any(map(is_not, now, before))
        }

    def undo(self) -> None:
        for value, parts in map(self._before.__getitem__, self.changed()):
            if isinstance(value, list | bytearray):
                value[:] = parts
            elif isinstance(value, dict | set):
                value.clear()
                half = len(parts) // 2
                value.update(
                    zip(parts[:half], parts[half:], strict=True) if isinstance(value, dict) else parts
                )
            else:
                assign = force_setattr if isinstance(value, Struct) else object.__setattr__
                for name, part in zip(fields_of(type(value)), parts, strict=True):
                    if part is not _DELETED:
                        assign(value, name, part)


def require_unchanged(watched: Watched, drafts: Collection[Draft]) -> None:
    """Raises ConfigurationError if the command with these drafts has changed one of the values, and does not store it."""
    changed = watched.changed()
    for draft in drafts if changed else ():
        codec = draft.store.codec
        for value in filter(codec.content_of, draft.written.values()):
            changed.difference_update(map(id, codec.mutable_objects(value)))
    if changed:
        raise ConfigurationError(
            f"a value of {watched.label} was kept from an earlier call, so its change would be lost: keep its key "
            "instead, and read the row again in each command"
        )


def _parts(value: Any) -> list[Any]:
    """The objects directly inside a value. The keys of a dictionary come before its values."""
    if isinstance(value, dict):
        return [*value, *value.values()]
    if isinstance(value, (list, tuple, set, frozenset, bytearray)):
        return list(value)
    return list(map(getattr, repeat(value), fields_of(type(value)), repeat(_DELETED)))
