"""Operations of `Etcd`, and the requests about keys and leases that only etcd's clients can send."""

from collections import deque
from collections.abc import Awaitable, Iterator
from typing import Final

from bench.workloads.workload import TTL_S, Operation, Workload, drain
from totora.etcd import Etcd
from totora.etcd.wire import kv
from totora.etcd.wire.cluster import HashKVRequest
from totora.etcd.wire.message import Message
from totora.etcd.wire.protobuf import encode

__all__ = ["EtcdWorkload"]

VALUE: Final = b"x" * 16
ALL: Final = b"key/", b"key0"


class EtcdWorkload(Workload):
    def __init__(self, items: int) -> None:
        super().__init__(items)
        self.etcd = Etcd()
        self.objects.append(self.etcd)

    def fill(self, lease: int = 0) -> Iterator[object]:
        for key in self.keys():
            yield self.etcd.machine.put.direct(encode(kv.PutRequest(key.encode(), VALUE, lease)))

    async def wait(self, key: str) -> None:
        await anext(self.etcd.watch(f"idle/{key}/"))

    def operations(self) -> list[Operation]:
        etcd, read = self.etcd, self._read
        return [
            Operation("Etcd.put", self._put),
            Operation("Etcd.get", etcd.get, self.existing),
            Operation("Etcd.delete", etcd.delete, self._added),
            Operation("Etcd.txn", self._create),
            Operation("Etcd.watch", lambda revision: anext(etcd.watch(revision=revision)), self._put),
            Operation("Etcd.grant", self._grant),
            Operation("Etcd.keep_alive", etcd.keep_alive, self._grant),
            Operation("Etcd.revoke", etcd.revoke, self._grant),
            Operation(
                "Etcd: LeaseTimeToLive",
                lambda id: read("time_to_live", kv.LeaseTimeToLiveRequest(id)),
                self._grant,
            ),
            Operation("Etcd: Range with limit 1", lambda _: read("range", kv.RangeRequest(*ALL, limit=1))),
        ]

    def bulk_operations(self) -> list[Operation]:
        etcd, read = self.etcd, self._read
        oldest = kv.RangeRequest(
            *ALL, limit=1, sort_order=kv.SortOrder.ASCEND, sort_target=kv.SortTarget.CREATE
        )
        return [
            Operation("Etcd.items", lambda _: drain(etcd.items())),
            Operation("Etcd: Range without a limit", lambda _: read("range", kv.RangeRequest(*ALL))),
            Operation("Etcd: Range by creation", lambda _: read("range", oldest)),
            Operation("Etcd: HashKV", lambda _: read("hash_kv", HashKVRequest())),
            Operation(
                "Etcd: resumed watches",
                lambda revision: self.resume(etcd.watch, revision),
                lambda _: self._put("resumed"),
            ),
            Operation("Etcd.compact", etcd.compact, self._put),
            Operation("Etcd.delete_prefix", lambda _: etcd.delete_prefix("key/")),
            Operation("Etcd.revoke with all keys", etcd.revoke, self._fill_lease),
        ]

    def _put(self, key: str) -> Awaitable[int]:
        return self.etcd.put(key, VALUE)

    def _grant(self, _: str) -> Awaitable[int]:
        return self.etcd.grant(TTL_S)

    async def _fill_lease(self, key: str) -> int:
        lease = await self._grant(key)
        deque(self.fill(lease), maxlen=0)
        return lease

    def _create(self, key: str) -> Awaitable[object]:
        return self.etcd.txn([kv.Compare(key=key.encode(), version=0)], [kv.PutRequest(key.encode(), VALUE)])

    async def _added(self, key: str) -> str:
        await self._put(key)
        return key

    async def _read(self, method: str, request: Message) -> None:
        answer = await self.etcd.machine.read_as_user("", 0, method, encode(request))
        if answer.code:
            raise RuntimeError(answer.body.decode())
