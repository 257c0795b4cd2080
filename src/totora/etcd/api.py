"""`Etcd`: a key-value store with the semantics of etcd, for Python and for clients of etcd."""

import ssl
from collections.abc import Awaitable, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from secrets import randbits
from typing import Final, Unpack

from msgspec.structs import replace

from ..config import SECONDS_MAX
from ..errors import ConfigurationError, InvalidRequest
from ..http.listening import checked_listener
from ..objects.holding import until_answered
from ..objects.requests import ReadyMade, Stream, reads, writes
from ..state.methods.wrapper import Options, checked_options
from ..types import Address
from .server.python_calls import PythonCalls
from .store import Answer, Store
from .store.rights import ROOT
from .store.store import QUOTA_BYTES
from .store.transactions import check_structure, only_reads
from .store.watching import Cursor
from .wire.kv import (
    CompactionRequest,
    Compare,
    CompareTarget,
    DeleteRangeRequest,
    DeleteRangeResponse,
    Event,
    KeyValue,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from .wire.message import Kind, Message, fields_of
from .wire.protobuf import decode, encode
from .wire.status import Code, EtcdError
lazy from .server.listener import Port, serve

PAGE: Final = 500
"""The number of keys that `Etcd.items` reads in one request."""

_TARGETS: Final = {
    "version": CompareTarget.VERSION,
    "create_revision": CompareTarget.CREATE,
    "mod_revision": CompareTarget.MOD,
    "value": CompareTarget.VALUE,
    "lease": CompareTarget.LEASE,
}


def end_of_prefix(prefix: bytes) -> bytes:
    """Return the end of the range of all keys that begin with `prefix`: the first key after them.

    A zero byte means: no end.
    """
    head = prefix.rstrip(b"\xff")
    return head[:-1] + bytes((head[-1] + 1,)) if head else b"\0"


def _bytes(text: str | bytes) -> bytes:
    try:
        # `join` raises TypeError for a number, whereas `bytes(3)` would return three zero bytes.
        return text.encode() if isinstance(text, str) else b"".join((text,))
    except TypeError:
        raise InvalidRequest(f"keys and values are text or bytes, not {type(text).__name__}") from None


class Etcd(ReadyMade[Store]):
    """A key-value store with the semantics of etcd. Pass it to `Node(..., objects=[...])`, beside your own objects::

        async with Node(1, nodes, objects=[inventory, kv := Etcd()], data_dir="data/1"):
            await kv.put("color", "blue")
            async with kv.listen("127.0.0.1:2379"):  # for etcdctl, Patroni and other clients of etcd
                ...

    Keys and values are bytes; text is encoded as UTF-8. A request that the store refuses raises EtcdError.

    quota_bytes: the maximum size of the store, with its history. Clients cannot write more until keys are deleted and
        the history is compacted. A `Client` uses the quota of the nodes.
    user: the user whose rights these methods have while users are enabled. It needs no password, because nodes and
        their clients are trusted.
    """

    def __init__(self, name: str = "etcd", *, quota_bytes: int = QUOTA_BYTES, user: str = ROOT) -> None:
        super().__init__(Store(name, quota_bytes))
        self._quota_bytes, self._user = quota_bytes, user
        self._calls: PythonCalls | None = None

    def listen(
        self,
        address: str | Address,
        *,
        tls: ssl.SSLContext | None = None,
        insecure_plaintext: bool = False,
        advertise: str | None = None,
        name: str | None = None,
        token_ttl_s: float | None = None,
        bcrypt_cost: int | None = None,
    ) -> AbstractAsyncContextManager[Address]:
        """Serve etcd's API on this node: `async with kv.listen("127.0.0.1:2379"):`. Every member serves every request.

        address: `host:port`; port 0 chooses a free port.
        tls: a context for servers, for example from `totora.tls_server_context`.
        insecure_plaintext: allow unencrypted traffic to other hosts.
        advertise: the URLs under which clients reach this member, separated by commas. Default: `address`, with the
            host from the list of members if it listens on all interfaces.
        name: the name of this member in the list of members.
        token_ttl_s: the lifetime of the tokens that users get at a login, the same on all members; None: unlimited.
        bcrypt_cost: store new passwords with bcrypt at this cost, so that they also work in etcd, whose default is 10.
            They have at most 72 bytes. None: store them with scrypt. Logins work with both.

        Raises ConfigurationError if the extra `etcd` is not installed.
        """
        if token_ttl_s is not None and not 0 < token_ttl_s <= SECONDS_MAX:
            raise ConfigurationError(
                f"the lifetime of tokens must be above 0 and at most {SECONDS_MAX:,.0f} s, not {token_ttl_s}"
            )
        endpoint = checked_listener(address, tls, "etcd", insecure_plaintext=insecure_plaintext)
        return serve(
            self.machine,
            [Port(endpoint, tls)],
            advertise=advertise,
            name=name,
            quota_bytes=self._quota_bytes,
            token_ttl_s=token_ttl_s,
            bcrypt_cost=bcrypt_cost,
        )

    def _call(self, options: Options, method: str, message: Message) -> Awaitable[Answer]:
        if self._calls is None or self._calls.caller is not self.machine.caller:
            self._calls = PythonCalls(self.machine, self._user)
        return self._calls.call(method, _encoded(message), options)

    # -- keys

    @writes
    async def put(
        self, options: Options, key: str | bytes, value: str | bytes | None, *, lease: int = 0
    ) -> int:
        """Set a value. Returns the revision of the change.

        value: None is stored as an empty value.
        lease: the lease with which the key ends (`grant`); 0: the key does not end.
        """
        message = PutRequest(key=_bytes(key), value=b"" if value is None else _bytes(value), lease=lease)
        return _accepted(await self._call(options, "put", message)).revision

    @reads
    async def get(self, options: Options, key: str | bytes, *, revision: int = 0) -> KeyValue | None:
        """Return the value of a key with its revisions, or None if the key does not exist.

        revision: the revision to read; 0: the latest.
        """
        message = RangeRequest(key=_bytes(key), revision=revision)
        found = _decoded(RangeResponse, await self._call(options, "range", message)).kvs
        return found[0] if found else None

    def items(self, prefix: str | bytes = b"", **options: Unpack[Options]) -> Stream[KeyValue]:
        """Iterate over the keys that begin with `prefix`, in order. All of them are read at the same revision.

        options: `read` and `timeout_s` for each page, as in `using`.
        """
        key, end = _bytes(prefix) or b"\0", end_of_prefix(_bytes(prefix))
        revision, is_over = 0, False
        options = checked_options(**options)

        async def read() -> Iterable[KeyValue] | None:
            nonlocal key, revision, is_over
            if is_over:
                return None
            message = RangeRequest(key=key, range_end=end, revision=revision, limit=PAGE)
            answer = await self._call(options, "range", message)
            page = _decoded(RangeResponse, answer)
            revision = revision or answer.revision
            is_over = not page.more
            if page.kvs:
                key = page.kvs[-1].key + b"\0"
            return page.kvs

        return Stream(read, self.machine)

    @writes
    async def delete(self, options: Options, key: str | bytes) -> bool:
        """Delete a key. Returns whether it existed."""
        message = DeleteRangeRequest(key=_bytes(key))
        return bool(_decoded(DeleteRangeResponse, await self._call(options, "delete_range", message)).deleted)

    @writes
    async def delete_prefix(self, options: Options, prefix: str | bytes) -> int:
        """Delete all keys that begin with `prefix`. Returns their number."""
        message = DeleteRangeRequest(key=_bytes(prefix) or b"\0", range_end=end_of_prefix(_bytes(prefix)))
        return _decoded(DeleteRangeResponse, await self._call(options, "delete_range", message)).deleted

    @writes
    async def txn(
        self,
        options: Options,
        compare: Iterable[Compare],
        success: Iterable[Message] = (),
        failure: Iterable[Message] = (),
    ) -> TxnResponse:
        """Execute the requests in `success` if all conditions hold, otherwise those in `failure`, in one step.

        Requests are `PutRequest`, `RangeRequest`, `DeleteRangeRequest` and `TxnRequest`.
        """
        message = _transaction(compare, success, failure)
        check_structure(message)
        answer = await self._call(options, "txn", message)
        if answer.code in (Code.RESOURCE_EXHAUSTED, Code.UNKNOWN) and only_reads(message):
            # The transaction was first sent as a command, to keep the order of the calls. It only reads, so repeat it
            # as a query, whose result may be larger.
            answer = await self._call(options, "txn_reads", message)
        return _decoded(TxnResponse, answer)

    @writes
    async def compact(self, options: Options, revision: int) -> None:
        """Forget the history before a revision."""
        _accepted(await self._call(options, "compact", CompactionRequest(revision=revision)))

    def watch(self, prefix: str | bytes = b"", *, revision: int = 0) -> Stream[Event]:
        """Iterate over the changes of keys that begin with `prefix`, in their order. The iteration does not end.

        revision: the first revision to return; 0: the next one.

        Raises EtcdError if the history does not contain this revision any more. If a step is cancelled, no change is
        lost.
        """
        cursor = Cursor(_bytes(prefix) or b"\0", end_of_prefix(_bytes(prefix)), revision)
        wanted = cursor.request

        async def read() -> Iterable[Event]:
            if not wanted.start_revision:
                answer = await self._call({}, "range", RangeRequest(key=b"\0", count_only=True))
                wanted.start_revision = answer.revision + 1
            answer = await until_answered(
                self.machine.caller,
                partial(self.machine.read_as_user, self._user, 0, "watch", _encoded(wanted)),
            )
            return cursor.advance(_accepted(answer))

        return Stream(read, self.machine)

    # -- leases

    @writes
    async def grant(self, options: Options, ttl_s: int) -> int:
        """Create a lease that ends after `ttl_s` seconds, unless it is renewed. Returns its ID, for `put`."""
        lease = randbits(62) + 1
        _accepted(await self._call(options, "grant", LeaseGrantRequest(ttl=ttl_s, id=lease)))
        return lease

    @writes
    async def keep_alive(self, options: Options, lease: int) -> bool:
        """Renew a lease. Returns False if it has ended."""
        answer = await self._call(options, "keep_alive", LeaseKeepAliveRequest(id=lease))
        return _decoded(LeaseKeepAliveResponse, answer).ttl > 0

    @writes
    async def revoke(self, options: Options, lease: int) -> None:
        """End a lease, and delete its keys."""
        _accepted(await self._call(options, "revoke", LeaseRevokeRequest(id=lease)))


def _encoded(message: Message) -> bytes:
    """Encode a request as protobuf. Raises InvalidRequest if a field has a wrong type or is out of range."""
    try:
        request = encode(message)
    except TypeError as error:
        raise InvalidRequest(
            f"a field of {type(message).__name__} has a wrong type: "
            "numbers must be integers, and keys and values bytes"
        ) from error
    _check_numbers(message)
    return request


def _check_numbers(message: Message) -> None:
    """Check that protobuf encodes each number of a message unchanged, and raise InvalidRequest if not."""
    for field in fields_of(type(message)):
        if not (value := getattr(message, field.name)):
            if field.name == "value" and value == 0:
                raise InvalidRequest(f"value must be bytes, not {type(value).__name__}")
            continue
        if field.kind is Kind.MESSAGE:
            for inner in value if field.is_list else (value,):
                _check_numbers(inner)
        elif field.kind is Kind.INT and not -(1 << 63) <= value < 1 << 63:
            raise InvalidRequest(
                f"{field.name} is out of range: numbers must be integers of 64 bits with a sign"
            )


def _accepted(answer: Answer) -> Answer:
    """Return the answer of the store, or raise EtcdError if it is a refusal."""
    if answer.code:
        raise EtcdError(answer.code, answer.body.decode())
    return answer


def _decoded[M: Message](kind: type[M], answer: Answer) -> M:
    return decode(kind, _accepted(answer).body)


def _transaction(
    compare: Iterable[Compare], success: Iterable[Message], failure: Iterable[Message]
) -> TxnRequest:
    return TxnRequest(
        compare=list(map(_condition, compare)),
        success=list(map(_operation, success)),
        failure=list(map(_operation, failure)),
    )


def _nested(request: TxnRequest) -> TxnRequest:
    """Check and convert a nested transaction like an outer one. As in every message, None counts as an absent field."""
    return _transaction(request.compare or (), request.success or (), request.failure or ())


def _condition(condition: object) -> Compare:
    """Check a condition of a transaction, and return it.

    Raises InvalidRequest for a field that the store would ignore, because it belongs to another target.
    """
    if not isinstance(condition, Compare):
        raise InvalidRequest(f"a condition is a Compare, not {type(condition).__name__}")
    for name, target in _TARGETS.items():
        if getattr(condition, name) and (condition.target or CompareTarget.VERSION) != target:
            raise InvalidRequest(f"Compare({name}=...) needs target=CompareTarget.{target.name}")
    return condition


def _operation(message: Message) -> RequestOp:
    match message:
        case RangeRequest():
            return RequestOp(request_range=message)
        case PutRequest():
            return RequestOp(request_put=message)
        case DeleteRangeRequest():
            return RequestOp(request_delete_range=message)
        case TxnRequest():
            return RequestOp(request_txn=_nested(message))
        case RequestOp(request_txn=TxnRequest() as inner):
            return replace(message, request_txn=_nested(inner))
        case RequestOp():
            return message
        case _:
            raise TypeError(f"a transaction cannot contain {message!r}")
