"""Measure the state machine behind etcd's API, without a node.

    python -m bench.etcd_store [--keys 100000] [--value-bytes 1024]

Prints the processor time of each request, and the memory of the store in relation to its keys and values. A time is that of the
fastest tenth of small groups of requests, so that other programs affect it less.
"""

from __future__ import annotations

import os
import random
import statistics
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from bench.harness.options import argument_parser
from bench.harness.usage import memory_bytes
from totora.classes.objects import Objects
from totora.etcd.store import Store
from totora.etcd.wire import kv
from totora.etcd.wire.message import Message
from totora.etcd.wire.protobuf import encode

__all__ = ["main"]

GROUP = 50
BEGIN, END = b"/registry/pods/", b"/registry/pods0"


def fast_us(execute: Callable[[bytes], object], requests: Iterable[Message]) -> float:
    """The processor time of a request in the fastest groups. Encoding the requests is not included."""
    encoded, groups = map(encode, requests), list[float]()
    while group := list(islice(encoded, GROUP)):
        began = time.process_time()
        for request in group:
            execute(request)
        groups.append((time.process_time() - began) / len(group) * 1e6)
    return statistics.quantiles(groups, n=10)[0] if len(groups) > 1 else groups[0]


def puts(keys: Iterable[bytes], value_bytes: int) -> Iterable[Message]:
    return (kv.PutRequest(key, os.urandom(value_bytes)) for key in keys)


def transaction(key: bytes, revision: int, value: bytes) -> Message:
    """Replace a value if the key has not changed, as kube-apiserver does."""
    return kv.TxnRequest(
        [kv.Compare(target=kv.CompareTarget.MOD, key=key, mod_revision=revision)],
        [kv.RequestOp(request_put=kv.PutRequest(key, value))],
        [kv.RequestOp(request_range=kv.RangeRequest(key))],
    )


def show(name: str, value: float, unit: str) -> None:
    print(f"{name:<60}{value:>10,.1f} {unit}")


def measure_reads(store: Store, keys: Sequence[bytes]) -> None:
    """Measure ranges at the current revision and at an earlier one."""
    page = kv.RangeRequest(BEGIN, END, limit=500)
    earlier = kv.RangeRequest(BEGIN, END, limit=500, revision=store.revision - 1_000)
    for name, request in [
        ("range of one key", kv.RangeRequest(keys[0])),
        ("range of 500 keys", page),
        ("range of 500 keys, 1,000 revisions ago", earlier),
        ("count of all keys", kv.RangeRequest(BEGIN, END, count_only=True)),
    ]:
        show(name, fast_us(store.range.direct, [request] * 1_000), "us")


def main() -> None:
    options = argument_parser(__doc__)
    options.add_argument("--keys", type=int, default=100_000)
    options.add_argument("--value-bytes", type=int, default=1_024)
    given = options.parse_args()
    rng, store = random.Random(1), Store()
    keys = [b"%s%08d" % (BEGIN, number) for number in range(given.keys)]
    rng.shuffle(keys)

    before = memory_bytes(os.getpid())
    show("put of a new key", fast_us(store.put.direct, puts(keys, given.value_bytes)), "us")
    ratio = (memory_bytes(os.getpid()) - before) / store.size_bytes
    some = keys[:20_000]
    show("put of an existing key", fast_us(store.put.direct, puts(some, given.value_bytes)), "us")
    first = store.revision - len(some) + 1
    value = os.urandom(given.value_bytes)
    updates = (transaction(key, first + number, value) for number, key in enumerate(some))
    show("transaction with a condition and a put", fast_us(store.txn.direct, updates), "us")
    measure_reads(store, keys)

    compaction = encode(kv.CompactionRequest(revision=store.revision))
    show("compaction", fast_us(lambda _: store.compact.direct(compaction), [kv.CompactionRequest()]), "us")
    machine, other = Objects([store]), Objects([Store()])
    began = time.process_time()
    snapshot = machine.snapshot()
    show("begin of a snapshot", (time.process_time() - began) * 1e6, "us")
    parts = list(snapshot)
    began = time.process_time()
    other.restore(iter(parts))
    show("restore of the snapshot", (time.process_time() - began) * 1e3, "ms")
    show("memory, compared with the size of keys and values", ratio, "x")


if __name__ == "__main__":
    main()
