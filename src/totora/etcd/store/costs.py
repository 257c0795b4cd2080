"""How much the operations of a transaction would return, and add to the store. Nothing is changed or copied."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from heapq import nlargest
from typing import Final, TypeAlias

from ..wire.kv import DeleteRangeRequest, PutRequest, RangeRequest
from .history import History
from .ordered import bounds
from .reading import select, sizes_of, versions_in

__all__ = ["Step", "result_bytes", "stored_bytes"]

Step: TypeAlias = RangeRequest | PutRequest | DeleteRangeRequest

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
    changes: list[PutRequest | DeleteRangeRequest] = []
    for step in steps:
        if isinstance(step, RangeRequest):
            total += _range_bytes(history, step, changes, now)
        else:
            if step.prev_kv:
                end = b"" if isinstance(step, PutRequest) else step.range_end
                total += _range_bytes(history, RangeRequest(key=step.key, range_end=end), changes, now)
            changes.append(step)
        if total > max_bytes:
            break
    return total


def _range_bytes(
    history: History, request: RangeRequest, changes: Sequence[PutRequest | DeleteRangeRequest], now: int
) -> int:
    if request.count_only:
        return 0
    begin, end = bounds(request.key, request.range_end)
    visible = [] if request.revision > 0 else [each for each in changes if _overlaps(each, begin, end)]
    if not visible:
        return sum(sizes_of(select(history, request, now).versions, request))
    sizes = sizes_of(versions_in(history, request.key, request.range_end), request)
    sizes += (
        NUMBERS_BYTES + (len(each.key) if request.keys_only else stored_bytes(history, each))
        for each in visible
        if isinstance(each, PutRequest)
    )
    return sum(nlargest(request.limit, sizes) if request.limit > 0 else sizes)


def _overlaps(change: PutRequest | DeleteRangeRequest, begin: str, end: str) -> bool:
    first, last = bounds(change.key, b"" if isinstance(change, PutRequest) else change.range_end)
    return first < end and begin < last
