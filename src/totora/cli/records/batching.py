"""Divides records into batches that fit into an entry."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeVar

from ...classes.program.records.records import CHANGES_MAX
from ...classes.program.records.sources import Record, Source
from ...config import Settings
from ...facade.service.service import Service
from .plan import Write

T = TypeVar("T")

_CHANGE_BYTES: Final = 32
_ENTRY_BYTES: Final = 64
"""The most that the encoding adds to each record, and to an entry."""


def batches(
    items: Iterable[T], size: Callable[[T], int], limit_bytes: int, records: Callable[[T], int] = lambda _: 1
) -> Iterator[list[T]]:
    """An item that exceeds the limit is a batch of its own. records: how many an item has."""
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
    """The largest entry of the cluster of a `Service`, or of objects with the default settings."""
    settings = program.settings if isinstance(program, Service) else Settings()
    return min(settings.entry_max_bytes, settings.batch_limit_bytes)


def room_bytes(sources: Iterable[Source], entry_max_bytes: int) -> int:
    """How much of an entry is left for records of these sources."""
    return entry_max_bytes - sum(len("".join(each.name).encode()) + 8 for each in sources) - _ENTRY_BYTES


def record_bytes(record: Record, expected: bytes | None) -> int:
    """What a record takes of that room."""
    return len(record[0]) + len(record[1]) + len(expected or b"") + _CHANGE_BYTES


def writes_bytes(writes: Iterable[Write]) -> int:
    return sum(record_bytes(each.record, each.expected) for each in writes)
