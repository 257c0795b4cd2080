"""The limits of a page, for queries that read a collection in parts."""

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

PAGE_MAX: Final = 1_024
PAGE_BYTES_MAX: Final = 1 << 20
"""The size limit of a page. A page ends with the item that reaches this size, or after `PAGE_MAX` items."""


def page_of[T](items: Iterable[T], size: Callable[[T], int]) -> Iterator[T]:
    """Yield the first items, up to the limits of a page."""
    size_bytes = 0
    for item in islice(items, PAGE_MAX):
        yield item
        size_bytes += size(item)
        if size_bytes >= PAGE_BYTES_MAX:
            return
