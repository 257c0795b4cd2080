"""Operations of `Dict`, `Set` and `Counter`."""

from collections import deque
from collections.abc import Iterator
from typing import Final

from bench.workloads.workload import TTL_S, Operation, Workload, drain
from totora.objects import Counter, Set

__all__ = ["DictWorkload", "SetWorkload"]

VALUE: Final = "x" * 16


class DictWorkload(Workload):
    def fill(self, ttl_ns: int = 0) -> Iterator[object]:
        for key in self.keys():
            yield self.values.machine.put.direct(key, self.values._values.encode(VALUE), ttl_ns)

    def operations(self) -> list[Operation]:
        values = self.values
        return [
            Operation("Dict.put", lambda key: values.put(key, VALUE)),
            Operation("Dict.put with ttl_s", lambda key: values.put(key, VALUE, ttl_s=TTL_S)),
            Operation("Dict.put_if", lambda key: values.put_if(key, VALUE, 0)),
            Operation("Dict.swap", lambda key: values.swap(key, VALUE, VALUE), self.existing),
            Operation("Dict.delete", values.delete, self._added),
            Operation("Dict.get", values.get, self.existing),
            Operation("Dict.versioned", values.versioned, self.existing),
            Operation("Dict.size", lambda _: values.size()),
            Operation("Dict.revision", lambda _: values.revision()),
            Operation("Dict.items of a short range", lambda key: anext(values.items(key)), self.existing),
            Operation(
                "Dict.watch",
                lambda revision: anext(values.watch(revision=revision - 1)),
                lambda key: values.put(key, VALUE),
            ),
        ]

    def bulk_operations(self) -> list[Operation]:
        return [
            Operation("Dict.items", lambda _: drain(self.values.items())),
            Operation(
                "Dict: resumed watches",
                lambda revision: self.resume(self.values.watch, revision),
                lambda _: self.values.put("resumed", VALUE),
            ),
            Operation("Dict: all keys expire", self._expire, self._shorten_ttls),
        ]

    async def _added(self, key: str) -> str:
        await self.values.put(key, VALUE)
        return key

    async def _shorten_ttls(self, _: str) -> int:
        others = await self.values.size() - self.items
        deque(self.fill(ttl_ns=1), maxlen=0)
        return others

    async def _expire(self, others: int) -> None:
        while await self.values.size() > others:
            await self.values.delete("")  # Time passes with the entries of the log.


class SetWorkload(Workload):
    def __init__(self, items: int) -> None:
        super().__init__(items)
        self.members, self.counter = Set(str), Counter()
        self.objects += [self.members, self.counter]

    def fill(self) -> Iterator[object]:
        for key in self.keys():
            yield self.members.machine.add.direct(self.members._values.encode(key))

    def operations(self) -> list[Operation]:
        return [
            Operation("Set.add", self.members.add),
            Operation("Set.remove", self.members.remove, self._added),
            Operation("Set.has", self.members.has, self.existing),
            Operation("Set.size", lambda _: self.members.size()),
            Operation("Counter.add", lambda _: self.counter.add()),
            Operation("Counter.get", lambda _: self.counter.get()),
        ]

    def bulk_operations(self) -> list[Operation]:
        return [
            Operation("Set.all", lambda _: self.members.all()),
            Operation("Set.items", lambda _: drain(self.members.items())),
        ]

    async def _added(self, key: str) -> str:
        await self.members.add(key)
        return key
