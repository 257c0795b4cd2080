"""The service Maintenance: etcd's calls for operators, mapped to those of totora."""

import asyncio
from typing import Any, Final

from ...errors import InvalidRequest, TransferFailed
from ...facade.node import Node
from ..store import Answer, Store
from ..wire.cluster import (
    AlarmAction,
    AlarmMember,
    AlarmRequest,
    AlarmResponse,
    AlarmType,
    DefragmentResponse,
    HashKVRequest,
    HashKVResponse,
    HashResponse,
    MoveLeaderRequest,
    StatusResponse,
)
from ..wire.message import Message
from ..wire.protobuf import decode, encode
from ..wire.status import Code, EtcdError
from .keys import Keys, Method
from .readiness import leader_of
from .sender import User

VERSION: Final = "3.6.14"
"""The release of etcd that this server behaves like. Clients decide by it which requests they may send."""

STORAGE_VERSION: Final = "3.6.0"


def reported_size(size_bytes: int) -> int:
    """Return the store's size for clients, which is at least 1.

    etcd's database is never empty, so etcdctl and alerts divide by its size.
    """
    return max(size_bytes, 1)


class Maintenance:
    """Answers requests about the state of this member, alarms and leadership."""

    def __init__(self, node: Node[Any, Any, Any, Any], store: Store, keys: Keys, quota_bytes: int) -> None:
        self._node, self._store, self._quota_bytes = node, store, quota_bytes
        self._keys = keys
        self.methods: Final[dict[str, Method]] = {
            "MoveLeader": self._move_leader,
            "Status": lambda _, user: self._answer(self._status()),
            "Alarm": lambda request, user: self._answer(self._alarm(decode(AlarmRequest, request))),
            # Defragment does nothing, because totora's snapshots contain only data that is in use.
            "Defragment": lambda _, user: self._answer(DefragmentResponse()),
            "Hash": self._hash_all,
            "HashKV": self._hash,
        }

    def _answer(self, response: Message) -> Answer:
        return Answer(self._store.revision, encode(response))

    async def _move_leader(self, request: bytes, _: User) -> Answer:
        try:
            await self._node.transfer(decode(MoveLeaderRequest, request).target_id)
        except TransferFailed, InvalidRequest:
            raise EtcdError(Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee") from None
        return Answer(0, b"")

    def _status(self) -> StatusResponse:
        status, size_bytes = self._node.status(), reported_size(self._store.feed.size_bytes)
        errors = [] if leader_of(status) else ["etcdserver: no leader"]
        if self._keys.is_full:
            errors.append(f"memberID:{status.id} alarm:NOSPACE ")
        return StatusResponse(
            version=VERSION,
            storage_version=STORAGE_VERSION,
            db_size=size_bytes,
            db_size_in_use=size_bytes,
            db_size_quota=self._quota_bytes,
            leader=leader_of(status) or 0,
            raft_term=status.term,
            raft_index=status.commit_index,
            raft_applied_index=status.applied_index,
            errors=errors,
            is_learner=status.member == "learner",
        )

    def _alarm(self, request: AlarmRequest) -> AlarmResponse:
        """List or deactivate the alarms. Clients cannot activate one, because an alarm begins with its cause.

        The member in the request is ignored: all have the same alarm, and a client may have listed it at another one.
        """
        if request.action == AlarmAction.ACTIVATE:
            raise EtcdError(Code.UNIMPLEMENTED, "totora activates alarms itself")
        alarm = AlarmMember(member_id=self._node.status().id, alarm=AlarmType.NOSPACE)
        is_asked = request.alarm in (AlarmType.NONE, alarm.alarm)
        response = AlarmResponse(alarms=[alarm] if self._keys.is_full and is_asked else [])
        if request.action == AlarmAction.DEACTIVATE and is_asked:
            self._keys.disarm()
        return response

    async def _hash(self, request: bytes, user: User) -> Answer:
        """Answer HashKV with the checksum of this member's keys. Other requests are served between its steps."""
        feed = self._store.feed
        revision = max(decode(HashKVRequest, request).revision, 0) or feed.revision
        response = HashKVResponse(compact_revision=feed.compacted, hash_revision=revision)
        for response.hash in feed.checksums(revision):
            await asyncio.sleep(0)
        # An empty store reports the hash 1 instead of 0, because JSON responses omit fields that are 0.
        response.hash = response.hash or 1
        return self._answer(response)

    async def _hash_all(self, _: bytes, user: User) -> Answer:
        """Answer Hash with the checksum of the current keys. etcd hashes its database file, but there is none here."""
        answer = await self._hash(b"", user)
        return Answer(answer.revision, encode(HashResponse(hash=decode(HashKVResponse, answer.body).hash)))
