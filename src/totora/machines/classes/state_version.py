"""`StateVersion`: the tables of all objects at one entry. Queries can read it in any thread, while commands continue."""

from __future__ import annotations

from collections.abc import Generator, Mapping
from contextlib import contextmanager
from typing import Final

from ..store.database import Version
from ..transactions.group import Group
from ..transactions.running import HERE
from .conversion import is_converting
from .events import event_logs_of
from .tables.store import stores_of


class StateVersion:
    """Nothing changes it. It shares its memory with the stored rows, apart from the chunks that commands change later.

    positions: that of the latest event of each history, by the `id` of its object and the name of its events.
    """

    def __init__(self, rows: Version, positions: Mapping[tuple[int, str], int]) -> None:
        self.rows: Final = rows
        self.positions: Final = positions

    @classmethod
    def of(cls, group: Group) -> StateVersion | None:
        """The current version. Call this between two commands. Its cost depends only on the number of attributes.

        None: a class is being converted. Its tables then have the order of a dictionary, which has no cheap copy.
        """
        positions: dict[tuple[int, str], int] = {}
        for replica in group.objects.values():
            if replica.__totora_transactional__:
                for store in stores_of(replica).values():
                    if is_converting(store):
                        return None
                    store.end_set_up()
                for log in event_logs_of(replica):
                    positions[id(replica), log.name] = log.history(replica).last
        return cls(group.database.version(), positions)


@contextmanager
def reading(version: StateVersion) -> Generator[None]:
    """During this block, the queries of transactional objects that this thread runs read this version."""
    call = HERE.call
    before, call.rows, call.positions = (call.rows, call.positions), version.rows, version.positions
    try:
        yield
    finally:
        call.rows, call.positions = before
