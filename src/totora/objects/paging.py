"""Reads items, such as jobs and holders, page by page."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, TypeVar

from ..classes.declaring.replicated import Replicated
from ..errors import InvalidRequest, VersionTooNew
from ..rules import Rule
from .requests import Stream

R = TypeVar("R")
T = TypeVar("T")


def pages(
    replica: Replicated,
    page: Callable[[Any], Awaitable[Sequence[T]]],
    position: Callable[[T], int | bytes],
    convert: Callable[[T], R],
    rules: int = Rule.PAGES,
    start: int | bytes = 0,
) -> Stream[R]:
    """Iterate over all items of an object, reading one page at a time.

    page: the query for the items after a position.
    position: returns the position of an item.
    rules: the feature level that introduced the query, for the error if a node does not know it.
    """
    after = start

    async def read() -> Iterable[R] | None:
        nonlocal after
        items = await known(page(after), rules)
        if not items:
            return None
        after = position(items[-1])
        return map(convert, items)

    return Stream(read, replica)


async def known(answer: Awaitable[R], rules: int) -> R:
    """Await a query that was introduced with the feature level `rules`.

    An older node refuses it with InvalidRequest, which this turns into VersionTooNew.
    """
    try:
        return await answer
    except InvalidRequest as error:
        raise VersionTooNew(1, "a node runs an older totora", rules) from error
