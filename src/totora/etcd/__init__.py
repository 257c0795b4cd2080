"""A key-value store with the semantics of etcd. Clients of etcd, such as etcdctl and Patroni, can use it too.

    kv = Etcd()
    async with Node(1, nodes, objects=[kv], data_dir="data/1"), kv.listen("127.0.0.1:2379"):
        await kv.put("color", "blue")

A *revision* numbers a change of the whole store. A *version* is a key with its value after one change. The *rights* are
all users and roles.

Modules:

- `api`: a key-value store with the semantics of etcd, for Python and for clients of etcd.
- `server`: serves etcd's API to clients in other processes, over gRPC and JSON.
- `snapshots`: etcd's snapshot files, which `etcdctl snapshot save` writes.
- `store`: the state machine behind etcd's API: keys with their history, leases and transactions.
- `wire`: messages of etcd's version 3 API, and their encodings as protobuf and JSON.
"""

from .api import Etcd
from .wire.kv import (
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRangeRequest,
    Event,
    EventType,
    KeyValue,
    PutRequest,
    RangeRequest,
    TxnRequest,
    TxnResponse,
)
from .wire.status import Code, EtcdError

__all__ = [
    "Code",
    "Compare",
    "CompareResult",
    "CompareTarget",
    "DeleteRangeRequest",
    "Etcd",
    "EtcdError",
    "Event",
    "EventType",
    "KeyValue",
    "PutRequest",
    "RangeRequest",
    "TxnRequest",
    "TxnResponse",
]
