"""`StateVersion`: the tables of all objects at one entry.

Queries can read it in any thread, while commands continue.
"""

from collections.abc import Mapping
from typing import Final

from ..store.database import Version
from ..transactions.group import Group
from ..transactions.running import CurrentCall
from .conversion import is_converting
from .events import event_logs_of
from .tables.store import stores_of


class StateVersion:
    """A read-only view of all tables and event positions, as they are between two commands.

    It refers to the stored rows themselves, so it is valid only until the next change, unless `keep` is called first.
    Most queries have ended by then. An eager copy would make the next write to each table copy the list of its chunks.

    positions: the position of the latest event of each stream, by the `id` of its object and the name of the stream.
    """

    def __init__(self, rows: Version, positions: Mapping[tuple[int, str], int]) -> None:
        self.rows: Final = rows
        self.positions: Final = positions

    @classmethod
    def of(cls, group: Group) -> StateVersion | None:
        """Return the current version.

        Call this between two commands. Its cost depends only on the number of attributes.

        Returns None while a class is being converted. Its tables then have the order of a dictionary, which has no
        cheap copy.
        """
        positions: dict[tuple[int, str], int] = {}
        for replica in group.objects.values():
            if replica.__totora_transactional__:
                for store in stores_of(replica).values():
                    if is_converting(store):
                        return None
                    if store.first_rows is None:
                        store.end_set_up()
                for log in event_logs_of(replica):
                    positions[id(replica), log.name] = log.history(replica).last
        return cls({table: table.rows for table in group.database.views.values()}, positions)

    def keep(self) -> None:
        """Keep this version valid for a query that may be running, while commands change the state.

        The state continues with copies of the tables, which share all chunks until a command changes them.
        """
        for table, rows in self.rows.items():
            table.rows = rows.copy()

    def show_to(self, call: CurrentCall) -> None:
        """Let the queries of transactional objects within this call read this version."""
        call.rows = self.rows
        call.positions = self.positions
