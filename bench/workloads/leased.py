"""Operations of the objects that use leases: `Locks`, `Barriers` and `Queue`."""

from collections.abc import Iterator

from bench.workloads.workload import TTL_NS, TTL_S, Operation, Workload, drain
from totora.objects import Barriers, Held, Lock, Locks, Queue, Task

__all__ = ["BarriersWorkload", "LocksWorkload", "QueueWorkload"]


class LocksWorkload(Workload):
    """Each item is a lock that another process holds."""

    def __init__(self, items: int) -> None:
        super().__init__(items)
        self.locks = Locks()
        self.objects.append(self.locks)
        self._leases: list[int] = []

    def fill(self) -> Iterator[object]:
        for key in self.keys():
            lease, _ = self.locks.machine.enter.direct(key, TTL_NS)
            self._leases.append(lease)
            yield lease
        self.locks.machine.enter.direct("idle", TTL_NS)

    async def wait(self, key: str) -> None:
        await self._acquire("idle")

    def operations(self) -> list[Operation]:
        locks = self.locks
        return [
            Operation("Lock.acquire", self._acquire),
            Operation("Lock.try_acquire", lambda key: self._lock(key).try_acquire(), self.existing),
            Operation("Lock.holders", lambda key: self._lock(key).holders(), self.existing),
            Operation("Election.leader", lambda key: locks.election(key).leader(), self.existing),
            Operation("Election.observe", lambda key: anext(locks.election(key).observe()), self.existing),
            Operation("Held.release", lambda held: held.release(), self._acquire),
        ]

    def bulk_operations(self) -> list[Operation]:
        return [
            Operation("Locks.items", lambda _: drain(self.locks.items())),
            Operation("Locks: all leases expire", self._expire, self._shorten_ttls),
        ]

    def _lock(self, key: str) -> Lock:
        return self.locks.lock(key, ttl_s=TTL_S)

    async def _acquire(self, key: str) -> Held:
        return await self._lock(key).acquire()

    async def _shorten_ttls(self, _: str) -> None:
        leases = self.locks.machine.leases
        leases.ttls.update(dict.fromkeys(self._leases, 1))
        leases.keep.direct(self._leases)

    async def _expire(self, _: None) -> None:
        """The leases expire in the order of their renewal. Those of waiters may still be added meanwhile."""
        while self._leases[-1] in self.locks.machine.leases.ttls:
            await self.values.delete("")  # Time passes with the entries of the log.


class BarriersWorkload(Workload):
    """Each item is a process that waits at one large barrier."""

    def __init__(self, items: int) -> None:
        super().__init__(items)
        self.barriers = Barriers()
        self.objects.append(self.barriers)

    def fill(self) -> Iterator[object]:
        for _ in range(self.items):
            yield self.barriers.machine.arrive.direct("large", self.items + 1, TTL_NS)

    async def wait(self, key: str) -> None:
        await self._arrive(f"idle/{key}", 2)

    def operations(self) -> list[Operation]:
        return [Operation("Barriers.wait", lambda key: self._arrive(key, 1))]

    def bulk_operations(self) -> list[Operation]:
        return [
            Operation("Barriers.wait of the last process", lambda _: self._arrive("large", self.items + 1))
        ]

    async def _arrive(self, name: str, size: int) -> None:
        await self.barriers.wait(name, size, ttl_s=TTL_S)


class QueueWorkload(Workload):
    """Each item is a job that waits. There are a tenth as many dead letters."""

    def __init__(self, items: int) -> None:
        super().__init__(items)
        self.jobs, self.empty = Queue(str, "jobs", ttl_s=TTL_S), Queue(str, "empty", ttl_s=TTL_S)
        self.objects += [self.jobs, self.empty]

    def fill(self) -> Iterator[object]:
        queue, encode = self.jobs.machine, self.jobs._values.encode
        for _ in range(self.items // 10):
            queue.put.direct(encode("job"))
            yield self.jobs._letters.reject.direct(queue.take.direct(TTL_NS)[0], "rejected")
        for key in self.keys():
            yield queue.put.direct(encode(key))

    async def wait(self, key: str) -> None:
        await self.empty.take()

    def operations(self) -> list[Operation]:
        jobs, letters = self.jobs, self.jobs.dead_letters
        return [
            Operation("Queue.put", jobs.put),
            Operation("Queue.take", lambda _: jobs.take(), jobs.put),
            Operation("Queue.try_take", lambda _: jobs.try_take(), jobs.put),
            Operation("Queue.count", lambda _: jobs.count()),
            Operation("Task.done", lambda task: task.done(), self._taken),
            Operation("Task.reject", lambda task: task.reject(), self._taken),
            Operation("Task.give_back", lambda task: task.give_back(), self._taken),
            Operation("DeadLetters.count", lambda _: letters.count()),
            Operation("DeadLetters.requeue", letters.requeue, self._rejected),
            Operation("DeadLetters.remove", letters.remove, self._rejected),
        ]

    def bulk_operations(self) -> list[Operation]:
        return [
            Operation("Queue.items", lambda _: drain(self.jobs.items())),
            Operation("DeadLetters: iteration", lambda _: drain(self.jobs.dead_letters)),
        ]

    async def _taken(self, key: str) -> Task[str]:
        await self.jobs.put(key)
        return await self.jobs.take()

    async def _rejected(self, key: str) -> int:
        task = await self._taken(key)
        await task.reject()
        return task.id
