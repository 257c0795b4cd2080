"""The services Cluster and Maintenance: etcd's calls for members and operations, mapped to those of totora."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit

from ...aio.node import Node
from ...errors import ChangeFailed, InvalidRequest, TransferFailed
from ...types import Address, Membership, NodeId, format_address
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
    Member,
    MemberAddRequest,
    MemberAddResponse,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteRequest,
    MemberPromoteResponse,
    MemberRemoveRequest,
    MemberRemoveResponse,
    MemberUpdateRequest,
    MemberUpdateResponse,
    MoveLeaderRequest,
    MoveLeaderResponse,
    StatusResponse,
)
from ..wire.message import Message
from ..wire.protobuf import decode, encode
from ..wire.status import Code, EtcdError
from .keys import Keys, Method
from .sender import User

__all__ = ["VERSION", "Cluster"]

VERSION: Final = "3.6.14"
"""The release of etcd that this server behaves like. Clients decide by it which requests they may send."""

STORAGE_VERSION: Final = "3.6.0"

POLL_S: Final = 0.05
"""The time between two looks at the members while one is being added."""

R = TypeVar("R", bound=Message)


class Cluster:
    """Answers requests about the members, the state of this one, and maintenance."""

    def __init__(self, node: Node[Any, Any, Any, Any], store: Store, keys: Keys, quota_bytes: int) -> None:
        self._node, self._store, self._quota_bytes = node, store, quota_bytes
        self._keys = keys
        self._adding: set[asyncio.Task[Membership]] = set()
        """Members whose addition continues after the response."""
        self.methods: Final[dict[str, Method]] = {
            "MemberList": self._call(MemberListRequest, self._list),
            "MemberAdd": self._call(MemberAddRequest, self._add),
            "MemberRemove": self._call(MemberRemoveRequest, self._remove),
            "MemberUpdate": self._call(MemberUpdateRequest, self._update),
            "MemberPromote": self._call(MemberPromoteRequest, self._promote),
            "MoveLeader": self._call(MoveLeaderRequest, self._move_leader),
            "Status": lambda _, user: self._answer(self._status()),
            "Alarm": lambda request, user: self._answer(self._alarm(decode(AlarmRequest, request))),
            # Nothing needs to be done: a snapshot contains only what is in use.
            "Defragment": lambda _, user: self._answer(DefragmentResponse()),
            "HashKV": self._hash,
            "Snapshot": self._snapshot,
        }

    def _call(self, kind: type[R], method: Callable[[R], Awaitable[Message]]) -> Method:
        async def call(request: bytes, _: User) -> Answer:
            # As in etcd, the header of these responses contains no revision.
            return Answer(0, encode(await method(decode(kind, request))))

        return call

    def _answer(self, response: Message) -> Answer:
        return Answer(self._store.revision, encode(response))

    # -- members

    async def _list(self, request: MemberListRequest) -> MemberListResponse:
        if request.linearizable:
            return MemberListResponse(members=self._members(await self._node.members.list()))
        status = self._node.status()
        known = {peer.id: (peer.address, peer.member == "learner") for peer in status.peers}
        known[status.id] = (format_address(self._node.address), status.member == "learner")
        return MemberListResponse(
            members=[
                self._member(id, address, is_learner) for id, (address, is_learner) in sorted(known.items())
            ]
        )

    def _members(self, membership: Membership) -> list[Member]:
        return [
            self._member(member.id, format_address((member.host, member.port)), member.role == "learner")
            for member in membership.members
        ]

    def _member(self, id: NodeId, address: str, is_learner: bool) -> Member:
        told = self._store.members.get(id)
        return Member(
            id=id,
            name="" if told is None else told.name,
            peer_urls=[f"{'https' if self._node.is_encrypted else 'http'}://{address}"],
            client_urls=[] if told is None else list(told.client_urls),
            is_learner=is_learner,
        )

    async def _add(self, request: MemberAddRequest) -> MemberAddResponse:
        """Add a member with the next free ID. Its node is started with this ID and `join=True`, before or after this call."""
        address = _address(request.peer_urls)
        members = self._node.members
        id = max(member.id for member in (await members.list()).members) + 1
        adding = asyncio.ensure_future(members.add(id, address, voter=not request.is_learner))
        self._adding.add(adding)
        adding.add_done_callback(self._added)
        while True:
            # etcd answers before the new member is started. Here, too, the change continues after the response.
            membership = await members.list()
            if any(member.id == id for member in membership.members):
                listed = self._members(membership)
                return MemberAddResponse(
                    member=next(member for member in listed if member.id == id), members=listed
                )
            if adding.done():
                await _changed(adding)
            await asyncio.sleep(POLL_S)

    def _added(self, adding: asyncio.Task[Membership]) -> None:
        self._adding.discard(adding)
        if not adding.cancelled():
            adding.exception()  # It is known to the caller, or visible in the list of members.

    async def _remove(self, request: MemberRemoveRequest) -> MemberRemoveResponse:
        await self._require_member(request.id)
        membership = await _changed(self._node.members.remove(request.id))
        return MemberRemoveResponse(members=self._members(membership))

    async def _update(self, request: MemberUpdateRequest) -> MemberUpdateResponse:
        address = _address(request.peer_urls)
        await self._require_member(request.id)
        membership = await _changed(self._node.members.add(request.id, address))
        return MemberUpdateResponse(members=self._members(membership))

    async def _promote(self, request: MemberPromoteRequest) -> MemberPromoteResponse:
        await self._require_member(request.id)
        membership = await _changed(self._node.members.promote(request.id))
        return MemberPromoteResponse(members=self._members(membership))

    async def _move_leader(self, request: MoveLeaderRequest) -> MoveLeaderResponse:
        try:
            await self._node.transfer(request.target_id)
        except (TransferFailed, InvalidRequest):
            raise EtcdError(Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee") from None
        return MoveLeaderResponse()

    async def _require_member(self, id: NodeId) -> None:
        if all(member.id != id for member in (await self._node.members.list()).members):
            raise EtcdError(Code.NOT_FOUND, "etcdserver: member not found")

    # -- maintenance

    def _status(self) -> StatusResponse:
        status, store = self._node.status(), self._store
        errors = [] if status.leader else ["etcdserver: no leader"]
        if self._keys.is_full:
            errors.append(f"memberID:{status.id} alarm:NOSPACE ")
        return StatusResponse(
            version=VERSION,
            storage_version=STORAGE_VERSION,
            db_size=store.size_bytes,
            db_size_in_use=store.size_bytes,
            db_size_quota=self._quota_bytes,
            leader=status.leader or 0,
            raft_term=status.term,
            raft_index=status.commit_index,
            raft_applied_index=status.applied_index,
            errors=errors,
            is_learner=status.member == "learner",
        )

    def _alarm(self, request: AlarmRequest) -> AlarmResponse:
        """The alarms. They begin and end with their cause, so nobody can activate one, and deactivating one has no effect."""
        if request.action == AlarmAction.ACTIVATE:
            raise EtcdError(Code.UNIMPLEMENTED, "totora activates alarms itself")
        alarm = AlarmMember(member_id=self._node.status().id, alarm=AlarmType.NOSPACE)
        is_asked = request.alarm in (AlarmType.NONE, alarm.alarm) and request.member_id in (
            0,
            alarm.member_id,
        )
        return AlarmResponse(alarms=[alarm] if self._keys.is_full and is_asked else [])

    async def _hash(self, request: bytes, user: User) -> Answer:
        """The checksum of the keys of this member. Other requests are answered between its steps."""
        feed = self._store.feed
        revision = max(decode(HashKVRequest, request).revision, 0) or feed.revision
        response = HashKVResponse(compact_revision=feed.compacted, hash_revision=revision)
        for response.hash in feed.checksums(revision):
            await asyncio.sleep(0)
        return self._answer(response)

    def _snapshot(self, _: bytes, user: User) -> Any:
        raise EtcdError(
            Code.UNIMPLEMENTED, "a backup of this cluster is no etcd database: use `totora backup` instead"
        )


async def _changed(change: Awaitable[Membership]) -> Membership:
    """Wait for a change of the members. Raises EtcdError with the reason if it was refused."""
    try:
        return await change
    except (ChangeFailed, InvalidRequest) as error:
        raise EtcdError(Code.FAILED_PRECONDITION, f"etcdserver: {error}") from error


def _address(urls: list[str]) -> Address:
    """The host and port in the first URL. Raises EtcdError."""
    try:
        parts = urlsplit(urls[0])
        if parts.hostname and parts.port:
            return parts.hostname, parts.port
    except (IndexError, ValueError):
        pass
    raise EtcdError(Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
