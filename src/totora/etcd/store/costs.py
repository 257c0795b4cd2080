"""How much the operations of a transaction would examine, return, and add to the store. Nothing is changed or copied."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from heapq import nlargest
from typing import Final, TypeAlias

from ..wire.kv import CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest, SortTarget, TxnRequest
from .history import History
from .ranges import Ranges, bounds
from .reading import read_limit, select, sizes_of, versions_in
from .transactions import operations

__all__ = ["Step", "examines_too_much", "result_bytes", "stored_bytes"]

Step: TypeAlias = RangeRequest | PutRequest | DeleteRangeRequest

EXAMINED_MAX: Final = 2_000_000
PASSES_MAX: Final = 4
"""A transaction may examine so many keys, and beyond that all keys so many times. 4 KiB of values count as a key."""

NUMBERS_BYTES: Final = 56
"""Maximum size of a version without its key and value."""


def stored_bytes(history: History, put: PutRequest) -> int:
    """The size of the key and the value that a put stores."""
    former = history.live.get(put.key.decode("latin-1")) if put.ignore_value else None
    return len(put.key) + len(put.value) if former is None else len(former.data)


def result_bytes(history: History, steps: Iterable[Step], now: int, max_bytes: int) -> int:
    """The size of the versions that the steps return, or any size above `max_bytes` if it exceeds that.

    It is an upper bound if a step returns keys that an earlier one changes. Otherwise it is exact.
    """
    total = 0
    changes = _Changes()
    for step in steps:
        if isinstance(step, RangeRequest):
            total += _range_bytes(history, step, changes, now)
        else:
            if step.prev_kv:
                end = b"" if isinstance(step, PutRequest) else step.range_end
                total += _range_bytes(history, RangeRequest(key=step.key, range_end=end), changes, now)
            changes.add(history, step)
        if total > max_bytes:
            break
    return total


class _Changes:
    """What earlier steps have changed. puts: the keys in order, and what each of them stores."""

    def __init__(self) -> None:
        self.ranges = Ranges()
        self.puts: list[tuple[str, int]] = []

    def add(self, history: History, step: PutRequest | DeleteRangeRequest) -> None:
        if isinstance(step, PutRequest):
            self.ranges.add(*bounds(step.key, b""))
            insort(self.puts, (step.key.decode("latin-1"), stored_bytes(history, step)))
        else:
            self.ranges.add(*bounds(step.key, step.range_end))


def _range_bytes(history: History, request: RangeRequest, changes: _Changes, now: int) -> int:
    if request.count_only:
        return 0
    begin, end = bounds(request.key, request.range_end)
    if request.revision > 0 or not changes.ranges.overlaps(begin, end):
        return sum(sizes_of(select(history, request, now).versions, request))
    sizes = sizes_of(versions_in(history, request.key, request.range_end), request)
    puts = _within(changes.puts, begin, end)
    sizes += (NUMBERS_BYTES + (len(name) if request.keys_only else size) for name, size in puts)
    return sum(nlargest(request.limit, sizes) if request.limit > 0 else sizes)


def examines_too_much(history: History, request: TxnRequest, *, is_command: bool) -> bool:
    """Whether the conditions and ranges in all branches would keep a node busy for too long."""
    scans = list(_scans(request, is_command))
    if not scans:
        return False
    puts = sorted((put.key.decode("latin-1"), len(put.value)) for put in _puts(request))
    room = EXAMINED_MAX + PASSES_MAX * (len(history.live) + len(puts) + (history.size_bytes >> 12))
    for key, range_end, is_past, needs_values in scans:
        begin, end = bounds(key, range_end)
        added = _within(puts, begin, end)  # A range also reads what its transaction has put.
        room -= history.names.count(begin, end) + len(added)
        if is_past:
            room -= history.gone.count(begin, end)
        if needs_values:
            room -= sum(len(each.data) for each in versions_in(history, key, range_end)) >> 12
            room -= sum(size for _, size in added) >> 12
        if room < 0:
            return True
    return False


def _within(puts: list[tuple[str, int]], begin: str, end: str) -> list[tuple[str, int]]:
    """The part of a sorted list of keys and sizes that is in a range."""
    return puts[bisect_left(puts, (begin, 0)) : bisect_left(puts, (end, 0))]


def _puts(request: TxnRequest) -> Iterator[PutRequest]:
    """The puts in all branches."""
    for each in operations((*request.success, *request.failure)):
        if isinstance(each, PutRequest):
            yield each
        elif isinstance(each, TxnRequest):
            yield from _puts(each)


def _scans(request: TxnRequest, is_command: bool) -> Iterator[tuple[bytes, bytes, bool, bool]]:
    """The ranges that may be read completely, whether at an earlier revision, and whether with their values."""
    for condition in request.compare:
        if condition.range_end or condition.target == CompareTarget.VALUE:
            yield condition.key, condition.range_end, False, condition.target == CompareTarget.VALUE
    for each in (*request.success, *request.failure):
        if (read := each.request_range) is None:
            yield from _scans(each.request_txn, is_command) if each.request_txn else ()
        elif read.range_end or read.sort_target == SortTarget.VALUE:
            is_cheap = read.count_only or (read_limit(read) and not is_command and not read.sort_target)
            if read.revision > 0 or not is_cheap:
                yield read.key, read.range_end, read.revision > 0, read.sort_target == SortTarget.VALUE
