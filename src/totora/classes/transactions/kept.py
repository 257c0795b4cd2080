"""`KeptRecords`: finds a command that changes a record of an earlier call, for example one from a cache.

Such a record is only a copy, so the change would be lost. Records are ordinary objects that report no change. So all those
that the program still has are compared before and after a command. Usually there is none.

The changes of a failed command to them are undone. Otherwise its retry would change nothing, and pass.
"""

import warnings
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate, chain, compress
from operator import is_not
from typing import Any, Final

from ...errors import ConfigurationError
from ...schema.type_info import fields_of, set_field
from .draft import Draft
from .held import Held, in_steps
from .running import HERE

CHEAP_MAX: Final = 2_000
"""A warning is given if the program holds more values of one table from earlier calls than this.

Comparing more before and after each command takes milliseconds.
"""
_DELETED = sentinel("_DELETED")


class KeptRecords:
    """Tracks the records, and parts of records, that the user's program still referred to when their call ended.

    Any thread may add records.
    """

    def __init__(self) -> None:
        self._held: Final[dict[tuple[str, frozenset[type]], Held]] = {}
        """The values that the program holds from earlier calls, by their table's label and mutable classes.

        The table's store is not used as the key, because that would keep all its rows in memory after a restore has
        replaced them.
        """

    def add(self, drafts: Iterable[Draft]) -> None:
        """Remember the values that a finished call has used, and that the program still refers to."""
        for draft in drafts:
            if (codec := draft.store.codec).may_change:
                if (key := (draft.store.label, codec.changing)) not in self._held:
                    self._held.setdefault(key, Held(codec.changing, codec.is_flat))
                self._held[key].add([*draft.values.values(), *(draft.scanned.noted if draft.scanned else ())])

    @property
    def is_empty(self) -> bool:
        return not any(held.values for held in self._held.copy().values())

    def watch(self) -> list[Watched]:
        """Before a command, record the values that the program holds from earlier calls, to detect changes to them."""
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
    """The values of one table that the program holds from earlier calls, with their content when a command began."""

    def __init__(self, label: str, changing: frozenset[type], values: list[object]) -> None:
        self.label: Final = label
        self._before: Final[list[tuple[list[Any], list[int], list[Any]]]] = []
        self.ids: Final[set[int]] = set()
        while kinds := changing.intersection(map(type, values)):
            new = {id(each): each for each in values if type(each) in kinds and id(each) not in self.ids}
            self.ids.update(new)
            values = []
            for kind in kinds:
                for same in in_steps([each for each in new.values() if type(each) is kind]):
                    counts, parts = _parts(same)
                    self._before.append((same, counts, parts))
                    values += compress(parts, map(changing.__contains__, map(type, parts)))

    def changed(self) -> Iterator[tuple[Any, list[Any]]]:
        """Yield each value that has changed since the command began, with its former fields or items."""
        for values, counts, parts in self._before:
            if _differ(values, counts, parts):
                for value, count, end in zip(values, counts, accumulate(counts), strict=True):
                    if _differ([value], [count], own := parts[end - count : end]):
                        yield value, own

    def undo(self) -> None:
        for value, parts in self.changed():
            if isinstance(value, list | bytearray):
                value[:] = parts
            elif isinstance(value, dict | set):
                value.clear()
                value.update(zip(parts[::2], parts[1::2], strict=True) if isinstance(value, dict) else parts)
            else:
                for name, part in zip(fields_of(type(value)), parts, strict=True):
                    if part is not _DELETED:
                        set_field(value, name, part)
        # Clear the saved values, which the traceback of the failure would otherwise keep in memory.
        self._before.clear()


class MigrationWatch:
    """Detects changes of records that the program holds from earlier calls, during a migration that runs for each row.

    Comparing all of them after each row would take quadratic time. So with N such values, they are compared every N
    rows.
    """

    def __init__(self, kept: KeptRecords) -> None:
        self._kept = kept
        self.watched = kept.watch()
        self._rows_left = 0

    def end_row(self, drafts: Iterable[Draft]) -> None:
        """Begin to watch the values that the migration of one row has kept or stored again.

        From time to time this calls `compare`, which may raise ConfigurationError.
        """
        if self._kept.is_empty:
            return
        (new := KeptRecords()).add(drafts)
        self.watched += new.watch()
        self._rows_left -= 1
        if self._rows_left < 0 and self.watched:
            self.compare()
            self.watched = self._kept.watch()
            self._rows_left = sum(len(each.ids) for each in self.watched)

    def compare(self) -> None:
        """Check that no watched value has changed since it was last stored, or raise ConfigurationError."""
        later: set[int] = set()
        for each in reversed(self.watched):
            require_unchanged(each, (), later)
            later |= each.ids
        # Drop these references, or the values would still seem to be held by the user's program.
        self.watched.clear()


def undo(watched: Sequence[Watched]) -> None:
    """Undo the changes that a failed call has made to records which the program holds from earlier calls.

    Nothing is undone if the call has expired, because later commands have run beside it, and their changes must stay.
    """
    for each in () if HERE.call.is_expired else reversed(watched):
        each.undo()


def require_unchanged(watched: Watched, drafts: Collection[Draft], stored_ids: Collection[int] = ()) -> None:
    """Check that a command stores each value from an earlier call that it has changed.

    Raises ConfigurationError otherwise, because the change would be lost. Values whose IDs are in `stored_ids` are
    exempt.
    """
    changed = {id(value) for value, _ in watched.changed() if id(value) not in stored_ids}
    for draft in drafts if changed else ():
        codec = draft.store.codec
        for value in filter(codec.content_of, draft.written.values()):
            changed.difference_update(map(id, codec.mutable_objects(value)))
    if changed:
        raise ConfigurationError(
            f"a value of {watched.label} was kept from an earlier call, so its change would be lost: keep its key "
            "instead, and read the row again in each command"
        )


def _differ(values: list[Any], counts: list[int], parts: list[Any]) -> bool:
    counts_now, parts_now = _parts(values)
    return counts_now != counts or any(map(is_not, parts_now, parts, strict=False))


def _parts(values: list[Any]) -> tuple[list[int], list[Any]]:
    """Return the number of fields or items in each of these values, and one flat list of all those objects.

    The values must have the same class. For dictionaries, keys alternate with values.

    One list for all is several times as fast as a list for each, which would also cause garbage collections.
    """
    if isinstance(values[0], dict):
        items = chain.from_iterable(map(dict.items, values))
        return [2 * len(each) for each in values], list(chain.from_iterable(items))
    if isinstance(values[0], (list, tuple, set, frozenset, bytearray)):
        return list(map(len, values)), list(chain.from_iterable(values))
    names = fields_of(type(values[0]))
    return [len(names)] * len(values), [getattr(each, name, _DELETED) for each in values for name in names]
