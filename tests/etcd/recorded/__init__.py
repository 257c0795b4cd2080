"""Requests with the answers that etcd 3.6.14 gave to them, and how a store answers the same requests."""

import gzip
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from totora.etcd.store import Answer, Store
from totora.etcd.wire import kv
from totora.etcd.wire.gateway_json import from_json, plain
from totora.etcd.wire.message import Message
from totora.etcd.wire.protobuf import decode, encode
from totora.etcd.wire.status import HTTP_STATUS

__all__ = ["FILES", "Recorded", "answered", "encoded_request", "method_of", "recorded"]

FILES: Final = (1, 2, 3)

_METHODS: Final[dict[str, tuple[str, type[Message], type[Message]]]] = {
    "/v3/kv/put": ("put", kv.PutRequest, kv.PutResponse),
    "/v3/kv/range": ("range", kv.RangeRequest, kv.RangeResponse),
    "/v3/kv/deleterange": ("delete_range", kv.DeleteRangeRequest, kv.DeleteRangeResponse),
    "/v3/kv/txn": ("txn", kv.TxnRequest, kv.TxnResponse),
    "/v3/kv/compaction": ("compact", kv.CompactionRequest, kv.CompactionResponse),
    "/v3/lease/grant": ("grant", kv.LeaseGrantRequest, kv.LeaseGrantResponse),
    "/v3/lease/revoke": ("revoke", kv.LeaseRevokeRequest, kv.LeaseRevokeResponse),
    "/v3/lease/timetolive": ("time_to_live", kv.LeaseTimeToLiveRequest, kv.LeaseTimeToLiveResponse),
    "/v3/lease/leases": ("leases", kv.LeaseLeasesRequest, kv.LeaseLeasesResponse),
}


class Recorded(NamedTuple):
    """A request to etcd's JSON gateway and its answer. answer: for an error its code and text."""

    path: str
    body: dict[str, Any]
    status: int
    answer: Any


def recorded(file: int) -> Iterator[Recorded]:
    """The requests of a file, in order."""
    with gzip.open(Path(__file__).with_name(f"{file}.jsonl.gz")) as lines:
        for line in lines:
            yield Recorded(**json.loads(line))


def method_of(request: Recorded) -> str:
    """The method of the store that executes a request."""
    return _METHODS[request.path][0]


def encoded_request(request: Recorded) -> bytes:
    """The request in the encoding of the store."""
    return encode(from_json(_METHODS[request.path][1], json.dumps(request.body).encode()))


def run(store: Store, request: Recorded) -> Answer:
    """Execute a request."""
    answer: Answer = getattr(store, method_of(request)).direct(encoded_request(request))
    return answer


def answered(request: Recorded, answer: Answer) -> tuple[int, Any]:
    """The status and the answer in the form of the recorded ones."""
    if answer.code:
        return HTTP_STATUS[answer.code], [answer.code, answer.body.decode()]
    name, _, kind = _METHODS[request.path]
    response: Any = decode(kind, answer.body)
    response.header = kv.ResponseHeader(revision=answer.revision)
    found = plain(response)
    if name == "time_to_live":
        found.pop("TTL", None)  # The remaining time differs from run to run.
        found.get("keys", []).sort()
    if name == "leases" and "leases" in found:
        found["leases"].sort(key=str)
    return 200, found
