"""How much the operations of a transaction would examine, return, and add to the store.

Nothing is changed or copied.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from ...state.machine.steps import Steps, sort, total
from ..wire.kv import (
    CompareTarget,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    SortOrder,
    SortTarget,
    TxnRequest,
)
from .history import History
from .limits import are_in_force
from .ranges import Ranges, bounds
from .reading import read_limit, select, size_of, versions_in
from .transactions import operations

Action = RangeRequest | PutRequest | DeleteRangeRequest
"""An operation of a transaction other than a nested transaction: a put, a deletion or a read of a range."""

EXAMINED_MAX: Final = 2_000_000
PASSES_MAX: Final = 4
"""A transaction may examine at most `EXAMINED_MAX` keys plus this many times the number of keys in the store.

Each 4 KiB of values counts as one more key.
"""

NUMBERS_BYTES: Final = 56
"""The maximum size of an encoded key-value pair, not counting the bytes of its key and its value."""


def stored_bytes(history: History, put: PutRequest) -> int:
    """Return the size of the key and the value that a put stores."""
    former = history.live.get(put.key.decode("latin-1")) if put.ignore_value else None
    return len(put.key) + len(put.value) if former is None else len(former.data)


def result_bytes(history: History, actions: Iterable[Action], now: int, max_bytes: int) -> Steps[int]:
    """Return the size of the key-value pairs that these operations return, or any size above `max_bytes` if it exceeds
    that.

    It is an upper bound if an operation returns keys that an earlier one changes. Otherwise it is exact.
    """
    size_bytes = 0
    changes = _Changes()
    for action in actions:
        if isinstance(action, RangeRequest):
            size_bytes += yield from _range_bytes(history, action, changes, now)
        else:
            if action.prev_kv:
                former = RangeRequest(action.key, b"" if isinstance(action, PutRequest) else action.range_end)
                size_bytes += yield from _range_bytes(history, former, changes, now)
            changes.add(history, action)
        if size_bytes > max_bytes:
            break
        yield 1
    return size_bytes


class _Changes:
    """The keys that the earlier operations of a transaction would change.

    puts: the keys that are put, in order, each with the size that it stores.
    deleted: an upper bound for the number of deleted keys.
    """

    def __init__(self) -> None:
        self.ranges = Ranges()
        self.puts: list[tuple[str, int]] = []
        self.deleted = 0

    def add(self, history: History, action: PutRequest | DeleteRangeRequest) -> None:
        if isinstance(action, PutRequest):
            begin, end = bounds(action.key, b"")
            insort(self.puts, (begin, stored_bytes(history, action)))
        else:
            begin, end = bounds(action.key, action.range_end)
            self.deleted += history.names.count(begin, end) + len(_within(self.puts, begin, end))
        self.ranges.add(begin, end)


def _range_bytes(history: History, request: RangeRequest, changes: _Changes, now: int) -> Steps[int]:
    if request.count_only:
        return 0
    if request.revision > 0 or not changes.ranges.overlaps(*bounds(request.key, request.range_end)):
        versions, _ = yield from select(history, request, now)
        return (yield from total(size_of(each, request) for each in versions))
    sizes: Iterable[int] = _candidate_sizes(history, request, changes)
    if request.limit > 0:
        sizes = yield from sort(sizes, reverse=True, limit=request.limit)
    return (yield from total(sizes))


def _candidate_sizes(history: History, request: RangeRequest, changes: _Changes) -> Iterator[int]:
    """Yield the sizes of the key-value pairs that a range may return after the earlier changes of its transaction."""
    begin, end = bounds(request.key, request.range_end)
    count = history.key_count + len(changes.puts)
    if limit := read_limit(request):
        count = min(count, limit + changes.deleted)
    reverse = request.sort_order == SortOrder.DESCEND
    for name in islice(history.names.within(begin, end, reverse=reverse), count):
        yield size_of(history.live[name], request)
    indexes = _within(changes.puts, begin, end)
    for index in islice(reversed(indexes) if reverse else indexes, count):
        name, size_bytes = changes.puts[index]
        yield NUMBERS_BYTES + (len(name) if request.keys_only else size_bytes)


def examines_too_much(history: History, request: TxnRequest, *, is_command: bool) -> Steps[bool]:
    """Return whether the conditions and ranges in all branches would keep a node busy for too long."""
    scans = list(_scans(request, is_command))
    if not scans or not are_in_force():
        return False
    puts = yield from sort((put.key.decode("latin-1"), len(put.value)) for put in _puts(request))
    room = EXAMINED_MAX + PASSES_MAX * (history.key_count + len(puts) + (history.size_bytes >> 12))
    for key, range_end, is_past, needs_values in scans:
        begin, end = bounds(key, range_end)
        added = _within(puts, begin, end)  # A range also reads what its transaction has put.
        room -= history.names.count(begin, end) + len(added)
        if is_past:
            room -= history.gone.count(begin, end)
        if needs_values:
            room -= (yield from total(len(each.data) for each in versions_in(history, key, range_end))) >> 12
            room -= (yield from total(puts[index][1] for index in added)) >> 12
        if room < 0:
            return True
        yield 1
    return False


def _within(puts: list[tuple[str, int]], begin: str, end: str) -> range:
    """Return the positions in the sorted list `puts` whose keys are from `begin` up to, but excluding, `end`."""
    return range(bisect_left(puts, (begin, 0)), bisect_left(puts, (end, 0)))


def _puts(request: TxnRequest) -> Iterator[PutRequest]:
    """Yield the put operations in both branches of a transaction, and in all nested transactions."""
    for each in operations((*request.success, *request.failure)):
        if isinstance(each, PutRequest):
            yield each
        elif isinstance(each, TxnRequest):
            yield from _puts(each)


def _scans(request: TxnRequest, is_command: bool) -> Iterator[tuple[bytes, bytes, bool, bool]]:
    """Yield each range that a transaction may have to read completely.

    Each is its key, its end, whether it is read at an earlier revision, and whether its values are needed.
    """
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
