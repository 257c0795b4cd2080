"""Shortcuts for requests to a store, without a cluster."""

from typing import Any

from totora.classes.objects import Objects
from totora.etcd.store import Answer, Store
from totora.etcd.wire import kv
from totora.etcd.wire.message import Message
from totora.etcd.wire.protobuf import decode, encode

__all__ = ["ask", "put", "ranged", "restored", "state"]


def ask(store: Store, method: str, request: Message | bytes) -> Answer:
    """Execute a request."""
    data = request if isinstance(request, bytes) else encode(request)
    answer: Answer = getattr(store, method).direct(data)
    return answer


def put(store: Store, key: bytes, value: bytes = b"", **options: Any) -> Answer:
    """Set a key. Fails if the store refuses it."""
    answer = ask(store, "put", kv.PutRequest(key=key, value=value, **options))
    assert not answer.code, answer
    return answer


def ranged(store: Store, key: bytes = b"\0", range_end: bytes = b"\0", **options: Any) -> kv.RangeResponse:
    """Read a range: by default all keys."""
    answer = ask(store, "range", kv.RangeRequest(key=key, range_end=range_end, **options))
    assert not answer.code, answer
    return decode(kv.RangeResponse, answer.body)


def state(store: Store) -> list[bytes]:
    """The whole state."""
    return list(Objects([store]).snapshot())


def restored(store: Store) -> Store:
    """A new store with the state of this one."""
    other = Store()
    Objects([other]).restore(Objects([store]).snapshot())
    other.pass_time(store.log_age_ns)  # As a node does after a restart.
    return other
