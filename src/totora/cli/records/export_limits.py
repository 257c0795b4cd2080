"""What `totora export` reports besides its file: the data that it lacks, and the records that no import can write."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from ...machines.builtin.leases import Leases
from ...machines.objects import Objects
from ...machines.program.records.sources import Record, Source
from ..support.exits import Failed
from ..support.text import count
from .cluster import Cluster
from .importing import LINE_BYTES_MAX, record_bytes, room_bytes
from .line_format import Formats

NAMED_MAX: Final = 10
"""This many records that are too large are named."""

_BYTES_PER_CHARACTER_MAX: Final = 16
"""More than a record or a line can need for one character of JSON. So short lines need no check."""


def omitted(whole: Objects, cluster: Cluster, exported: Sequence[Source]) -> list[str]:
    """The objects and attributes of this program, and those of the cluster, that are not among the exported sources."""
    names, owners = {each.name for each in exported}, {each.owner for each in exported}
    found = [
        name for name, each in whole.listed.items() if name not in owners and not isinstance(each, Leases)
    ]
    others = (name for name in cluster.names if name not in names)
    found += [f"{owner}.{attribute}" if owner in owners else owner for owner, attribute in others]
    return list(dict.fromkeys(found))


class LargeRecords:
    """Makes the lines of an export, and notes those that an import into an empty cluster would refuse for their size."""

    def __init__(self, formats: Formats, sources: Sequence[Source], entry_max_bytes: int) -> None:
        self._formats: Final = formats
        self._room_bytes: Final = room_bytes(sources, entry_max_bytes)
        self._named: Final[list[str]] = []
        self._number = self._count = 0

    def line(self, source: Source, record: Record) -> str:
        """The next line, with its end. Raises Failed like `LineFormat.write`."""
        text = self._formats[source].write(record)
        self._number += 1
        if len(text) * _BYTES_PER_CHARACTER_MAX > self._room_bytes and self._is_too_large(text, record):
            self._count += 1
            if len(self._named) < NAMED_MAX:
                self._named.append(f"line {self._number:,}: {self._formats[source].label(record[0])}")
        return f"{text}\n"

    def _is_too_large(self, text: str, record: Record) -> bool:
        """An import encodes the value again, which may give other bytes than the stored ones."""
        if len(text.encode()) > LINE_BYTES_MAX:
            return True
        with suppress(Failed):  # The import has another reason then, such as a release that is held.
            record = self._formats.read(self._number, text).record
        return record_bytes(record, None) > self._room_bytes

    def warning(self) -> str | None:
        """None: no record is too large."""
        if not self._count:
            return None
        listed = ", ".join([*self._named, *["..."] * (self._count > len(self._named))])
        return (
            f"this file cannot be imported as a whole, because {count(self._count, 'record')} would not fit into an entry of "
            f"{self._room_bytes:,} bytes ({listed}): remove those lines before an import, or use totora backup"
        )
