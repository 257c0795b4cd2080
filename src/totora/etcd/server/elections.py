"""The services Lock and Election, built from transactions and watches. A lock is an election without a value.

Each candidate has the key `<name>/<lease in hex>`, and the one whose key was created first leads. Go's clients use the
same keys without these services, so both kinds of clients exclude each other. Keys are read and written with the rights
of the caller.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Coroutine, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ...errors import NotAppended, OutcomeUnknown, RaftError
from ..store import Answer
from ..store.rights import ROOT
from ..wire import elections, kv
from ..wire.message import Message
from ..wire.protobuf import decode, encode
from ..wire.status import Code, EtcdError
from .keys import Method
from .readiness import Readiness
from .sender import User
from .watching.changes import next_change
from .watching.watches import Watches

NAME_BYTES_MAX: Final = 4_096
"""The maximum size of the name of a lock or an election. Each waiting call keeps several copies of it."""

DEFAULT_TTL_S: Final = 60
"""The duration of the lease for a candidate that brings none, as in etcd. Nobody renews it."""

WITHDRAW_ATTEMPTS_MAX: Final = 12
WITHDRAW_PAUSE_S: Final = 1.0
"""The pause between attempts to delete the key of a candidate that has gone. If all fail, it ends with its lease."""


class Elections:
    """Answers requests about locks and elections.

    keys: the methods of the services KV and Lease.
    """

    def __init__(self, keys: Mapping[str, Method], watches: Watches, readiness: Readiness) -> None:
        self._keys = keys
        self._next_change = partial(next_change, watches, readiness)
        self._tasks: set[asyncio.Task[Any]] = set()
        """Requests that continue although their caller has gone."""
        self.methods: Final[dict[str, Method]] = {
            "Lock": self._lock,
            "Unlock": self._unlock,
            "Campaign": self._campaign,
            "Proclaim": self._proclaim,
            "Resign": self._resign,
            "Leader": self._leader,
        }

    async def close(self, timeout_s: float) -> None:
        """Finish deleting the keys of cancelled calls."""
        # Yield to the event loop, so that calls which were just cancelled can begin to delete their keys.
        await asyncio.sleep(0)
        with suppress(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*self._tasks, return_exceptions=True), timeout_s)

    # -- methods

    async def _lock(self, request: bytes, user: User) -> Answer:
        asked = decode(elections.LockRequest, request)
        revision, own = await self._lead(asked.name, asked.lease, b"", user)
        return Answer(revision, encode(elections.LockResponse(key=own.key)))

    async def _unlock(self, request: bytes, user: User) -> Answer:
        delete = kv.DeleteRangeRequest(key=decode(elections.UnlockRequest, request).key)
        revision, _ = await self._call("DeleteRange", delete, kv.DeleteRangeResponse, user)
        return Answer(revision, b"")

    async def _campaign(self, request: bytes, user: User) -> Answer:
        asked = decode(elections.CampaignRequest, request)
        revision, own = await self._lead(asked.name, asked.lease, asked.value, user)
        leader = elections.LeaderKey(asked.name, own.key, own.create_revision, own.lease)
        return Answer(revision, encode(elections.CampaignResponse(leader=leader)))

    async def _proclaim(self, request: bytes, user: User) -> Answer:
        asked = decode(elections.ProclaimRequest, request)
        leader = _given(asked.leader)
        put = kv.RequestOp(request_put=kv.PutRequest(leader.key, asked.value, ignore_lease=True))
        revision, done = await self._txn([_exists(leader.key, leader.rev)], [put], user)
        if not done.succeeded:
            raise EtcdError(Code.UNKNOWN, "election: not leader")
        return Answer(revision, b"")

    async def _resign(self, request: bytes, user: User) -> Answer:
        leader = _given(decode(elections.ResignRequest, request).leader)
        revision, _ = await self._txn([_exists(leader.key, leader.rev)], [_delete(leader.key)], user)
        return Answer(revision, b"")

    async def _leader(self, request: bytes, user: User) -> Answer:
        revision, leader = await self._leader_at(decode(elections.LeaderRequest, request).name, 0, user)
        if leader is None:
            raise EtcdError(Code.UNKNOWN, "election: no leader")
        return Answer(revision, encode(elections.LeaderResponse(kv=leader)))

    async def observe(self, request: bytes, user: User) -> AsyncGenerator[Answer]:
        """Yield the current leader of an election, and then each new leader or value."""
        name, revision = decode(elections.LeaderRequest, request).name, 0
        while True:
            revision, leader = await self._leader_at(name, revision, user)
            key, end = _candidates(name) if leader is None else (leader.key, b"")
            if leader is not None:
                yield Answer(revision, encode(elections.LeaderResponse(kv=leader)))
            # Free the leader's value, which may be large, because the wait for the next change may be long.
            del leader
            revision = await self._next_change([kv.WatchCreateRequest(key, end, revision + 1)])

    async def _leader_at(self, name: bytes, revision: int, user: User) -> tuple[int, kv.KeyValue | None]:
        """Read the leader of an election at a revision. Returns the revision that was read, and the leader's key.

        The latest revision is read if `revision` is 0 or compacted.
        """
        first = _by_creation(name, kv.SortOrder.ASCEND, revision=revision)
        try:
            latest, found = await self._call("Range", first, kv.RangeResponse, user)
        except EtcdError as error:
            if error.code != Code.OUT_OF_RANGE or not revision:
                raise
            return await self._leader_at(name, 0, user)
        return revision or latest, next(iter(found.kvs), None)

    # -- candidates

    async def _lead(self, name: bytes, lease: int, value: bytes, user: User) -> tuple[int, kv.KeyValue]:
        """Become a candidate, and wait for all earlier ones. Returns the revision and the key of the new leader."""
        entering = self._in_background(self._enter(name, lease, value, user))
        try:
            own, is_first = await asyncio.shield(entering)
            return own.mod_revision if is_first else await self._wait(name, own, user), own
        except asyncio.CancelledError, EtcdError, RaftError:
            _ = self._in_background(self._withdraw(name, entering))
            raise

    async def _enter(self, name: bytes, lease: int, value: bytes, user: User) -> tuple[kv.KeyValue, bool]:
        """Write the key of a candidate. Returns it, and whether it is the first. An existing key keeps its position."""
        first = _by_creation(name, kv.SortOrder.ASCEND, keys_only=True)
        if not lease:
            grant = kv.LeaseGrantRequest(ttl=DEFAULT_TTL_S)
            lease = (await self._call("LeaseGrant", grant, kv.LeaseGrantResponse, user))[1].id
        key = b"%s/%x" % (name, lease)
        operations = [
            kv.RequestOp(request_put=kv.PutRequest(key, value, lease)),
            kv.RequestOp(request_range=kv.RangeRequest(key, keys_only=True)),
            kv.RequestOp(request_range=first),
        ]
        _, done = await self._txn([], operations, user)
        own, leader = _keys_read(done)
        return own, own.key == leader.key

    async def _wait(self, name: bytes, own: kv.KeyValue, user: User) -> int:
        """Wait until no earlier candidate is left.

        Each watches only its predecessor, so a release wakes one of them.
        """
        last = _by_creation(
            name, kv.SortOrder.DESCEND, keys_only=True, max_create_revision=own.create_revision - 1
        )
        is_candidate = _exists(own.key, own.create_revision)
        while True:
            revision, done = await self._txn([is_candidate], [kv.RequestOp(request_range=last)], user)
            if not done.succeeded:
                raise EtcdError(Code.UNKNOWN, "mutex: session is expired")
            if not (earlier := _keys_read(done)):
                return revision
            await self._next_change(
                [
                    kv.WatchCreateRequest(
                        each.key, start_revision=revision + 1, filters=[kv.FilterType.NOPUT]
                    )
                    for each in (own, *earlier)
                ]
            )

    async def _withdraw(self, name: bytes, entering: Awaitable[tuple[kv.KeyValue, bool]]) -> None:
        """Delete the candidate's key of a lock or election call that has failed or was cancelled.

        This is done as the user root, because the caller's login may have ended.
        """
        with suppress(EtcdError, RaftError):
            own, _ = await entering
            for _ in range(WITHDRAW_ATTEMPTS_MAX):
                with suppress(NotAppended, OutcomeUnknown):
                    await self._call("Txn", _withdrawal(name, own), kv.TxnResponse, User(ROOT))
                    return
                await asyncio.sleep(WITHDRAW_PAUSE_S)

    # -- requests to the store

    def _in_background[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _txn(
        self, conditions: list[kv.Compare], operations: list[kv.RequestOp], user: User
    ) -> tuple[int, kv.TxnResponse]:
        return await self._call("Txn", kv.TxnRequest(conditions, operations), kv.TxnResponse, user)

    async def _call[M: Message](
        self, method: str, request: Message, kind: type[M], user: User
    ) -> tuple[int, M]:
        """Call a method of KV or Lease, and return the revision and the response. Raises EtcdError or RaftError."""
        outcome = self._keys[method](encode(request), user)
        answer = outcome if isinstance(outcome, Answer) else await outcome
        if answer.code:
            raise EtcdError(answer.code, answer.body.decode())
        return answer.revision, decode(kind, answer.body)


def _withdrawal(name: bytes, own: kv.KeyValue) -> kv.TxnRequest:
    """Build the transaction that deletes the candidate key of a failed or cancelled lock or election call.

    A client may repeat a call at another member with the same lease, so several calls can share one key. The key must
    stay if another of them may have won: if a later call has written it again, or if an earlier call wrote it and it is
    the oldest candidate.
    """
    delete = _delete(own.key)
    if own.version > 1:
        key, end = _candidates(name)
        is_first = kv.Compare(
            kv.CompareResult.GREATER,
            kv.CompareTarget.CREATE,
            key,
            create_revision=own.create_revision - 1,
            range_end=end,
        )
        delete = kv.RequestOp(request_txn=kv.TxnRequest([is_first], failure=[delete]))
    is_unchanged = kv.Compare(target=kv.CompareTarget.MOD, key=own.key, mod_revision=own.mod_revision)
    return kv.TxnRequest([is_unchanged], [delete])


def _candidates(name: bytes) -> tuple[bytes, bytes]:
    """Return the range of the keys of all candidates. Raises EtcdError if the name is too long."""
    if len(name) > NAME_BYTES_MAX:
        raise EtcdError(
            Code.INVALID_ARGUMENT, f"the name of a lock or an election has at most {NAME_BYTES_MAX:,} bytes"
        )
    return name + b"/", name + b"0"


def _by_creation(name: bytes, order: kv.SortOrder, **options: Any) -> kv.RangeRequest:
    """Build the request that reads the earliest or the latest candidate of an election."""
    key, end = _candidates(name)
    return kv.RangeRequest(key, end, limit=1, sort_order=order, sort_target=kv.SortTarget.CREATE, **options)


def _exists(key: bytes, create_revision: int) -> kv.Compare:
    # Replace the revision 0 by -1, because a comparison with 0 would be true for a missing key.
    return kv.Compare(target=kv.CompareTarget.CREATE, key=key, create_revision=create_revision or -1)


def _delete(key: bytes) -> kv.RequestOp:
    return kv.RequestOp(request_delete_range=kv.DeleteRangeRequest(key))


def _keys_read(done: kv.TxnResponse) -> list[kv.KeyValue]:
    return [
        pair for each in done.responses if each.response_range is not None for pair in each.response_range.kvs
    ]


def _given(leader: elections.LeaderKey | None) -> elections.LeaderKey:
    if leader is None:
        raise EtcdError(Code.UNKNOWN, '"leader" field must be provided')
    return leader
