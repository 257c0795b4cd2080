"""What the benchmark of operations needs to know about one kind of object."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from totora.objects import Dict

__all__ = ["TTL_NS", "TTL_S", "Operation", "Workload", "drain"]

TTL_S: Final = 3_600
TTL_NS: Final = TTL_S * 10**9


async def _same(key: str) -> str:
    return key


@dataclass(frozen=True)
class Operation:
    """Something to measure.

    name: begins with the public method, if there is one.
    run: the measured call. It gets the result of `prepare`.
    prepare: is not measured. It gets a new key, which is between those of the state.
    """

    name: str
    run: Callable[[Any], Awaitable[object]]
    prepare: Callable[[str], Awaitable[object]] = _same


class Workload(ABC):
    """Objects for a node, and operations on them. items: the size of the state."""

    def __init__(self, items: int) -> None:
        self.items = items
        self.values = Dict(str)
        self.objects: list[Any] = [self.values]

    def key(self, number: int) -> str:
        """Return a key of the state. Consecutive numbers give distant keys."""
        return f"key/{number * 7_919 % self.items:012}"

    def keys(self) -> map[str]:
        return map("key/{:012}".format, range(self.items))

    async def existing(self, new_key: str) -> str:
        """Return the key of the state that is before this new one."""
        return new_key.partition("+")[0]

    @abstractmethod
    def fill(self) -> Iterator[object]:
        """Build the state directly, without the log. Yields after each item."""

    async def wait(self, key: str) -> None:
        """Wait for something that no operation causes."""
        await anext(self.values.watch(f"idle/{key}/"))

    async def resume(self, watch: Callable[..., AsyncIterator[object]], revision: int) -> None:
        """Resume up to 1,000 watches, as many revisions before this change of the key "resumed"."""
        count = min(self.items, 1_000)
        await asyncio.gather(*(anext(watch("resumed", revision=revision - count)) for _ in range(count)))

    @abstractmethod
    def operations(self) -> list[Operation]:
        """Return the operations on single items, which can be repeated."""

    def bulk_operations(self) -> list[Operation]:
        """Return the operations on all items. They run once, in this order."""
        return []


async def drain(stream: AsyncIterable[object]) -> None:
    async for _ in stream:
        pass
