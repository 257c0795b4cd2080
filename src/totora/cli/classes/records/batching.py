"""Divides records into batches that fit into an entry."""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from ....classes.program.records.records import CHANGES_MAX
from ....classes.program.records.sources import Record, Source
from ....config import Settings
from ....facade.service.service import Service
from .plan import Write

_CHANGE_BYTES: Final = 32
_ENTRY_BYTES: Final = 64
"""The most bytes that the encoding adds to an entry. `_CHANGE_BYTES` is the same for each record in it."""


def batches[T](
    items: Iterable[T], size: Callable[[T], int], limit_bytes: int, records: Callable[[T], int] = lambda _: 1
) -> Iterator[list[T]]:
    """Divide items into batches of at most `limit_bytes` and `CHANGES_MAX` records, in their order.

    An item that exceeds a limit is a batch of its own.

    records: returns the number of records in an item.
    """
    batch: list[T] = []
    total_bytes = 0
    total_records = 0
    for item in items:
        size_bytes = size(item)
        if batch and (total_records + records(item) > CHANGES_MAX or total_bytes + size_bytes > limit_bytes):
            yield batch
            batch = []
            total_bytes = 0
            total_records = 0
        batch.append(item)
        total_bytes += size_bytes
        total_records += records(item)
    if batch:
        yield batch


def entry_limit(program: object) -> int:
    """Return the maximum size of an entry by the settings of a `Service`, or by the defaults for a list of objects."""
    settings = program.settings if isinstance(program, Service) else Settings()
    return min(settings.entry_max_bytes, settings.batch_limit_bytes)


def room_bytes(sources: Iterable[Source], entry_max_bytes: int) -> int:
    """Return how many bytes of a log entry are left for the records of these tables or other collections."""
    return entry_max_bytes - sum(len("".join(each.name).encode()) + 8 for each in sources) - _ENTRY_BYTES


def record_bytes(record: Record, expected: bytes | None) -> int:
    """Return how many bytes of an entry a record needs, together with the value that it expects to replace."""
    return len(record[0]) + len(record[1]) + len(expected or b"") + _CHANGE_BYTES


def writes_bytes(writes: Iterable[Write]) -> int:
    return sum(record_bytes(each.record, each.expected) for each in writes)
