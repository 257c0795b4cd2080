"""`Exports`: the states that clients are reading from this node. Nothing here is replicated."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from ....errors import InvalidRequest
from ...store.containers.pages import page_of
from .sources import Record

EXPORTS_MAX: Final = 4
"""The maximum number of exports in progress, each of which may keep a former state in memory.

A further export ends the one that was read least recently.
"""

PIECE_BYTES: Final = 4 << 20
"""The size of the chunks in which a long value is read, because answers are limited. It is part of the protocol."""

IDLE_NS: Final = 600_000_000_000
"""An export ends if the log gets this much older without a request for a page, because its client may be gone."""

Page = tuple[tuple[int, Record], ...]
"""A page of an export: records, each with the position of its source in the request. An empty page is the end."""


@dataclass
class _Export:
    """An export in progress.

    records: the records that are in no page yet.
    number, page: the latest page, which a client asks for again if the answer was lost.
    """

    records: Iterator[tuple[int, Record]]
    number: int = 0
    page: Page = ()
    idle_since_ns: int | None = None


class Exports(dict[bytes, _Export]):
    """The exports by the random IDs that their clients chose, the least recently used first."""

    def begin(self, id: bytes, records: Iterator[tuple[int, Record]]) -> None:
        self[id] = _Export(records)
        if len(self) > EXPORTS_MAX:
            del self[next(iter(self))]

    def page(self, id: bytes, number: int) -> Page:
        """Return a page of an export, counted from 1.

        Raises InvalidRequest if the export is unknown, or the page is neither the latest nor the next one.
        """
        export = self.pop(id, None)
        if export is None or number not in (export.number, export.number + 1):
            raise InvalidRequest(
                "the node does not have the state of this export any more, for example after a lost connection: "
                "start the export again"
            )
        self[id], export.idle_since_ns = export, None
        if number > export.number:
            export.number, export.page = number, tuple(page_of(export.records, _size))
        return export.page

    def expire(self, age_ns: int) -> None:
        for id, export in list(self.items()):
            if export.idle_since_ns is None:
                export.idle_since_ns = age_ns
            elif age_ns - export.idle_since_ns > IDLE_NS:
                del self[id]


def _size(item: tuple[int, Record]) -> int:
    return len(item[1][0]) + len(item[1][1])
