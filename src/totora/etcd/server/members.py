"""The service Cluster: etcd's calls for members, mapped to those of totora.

etcd adds a voter at once, and its process may start much later. Here it is added as a learner, which cannot cost the
majority. The store records that it should vote, and it is promoted when it is there.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final
from urllib.parse import urlsplit

from ...config import HOST_CHARS_MAX
from ...errors import ChangeFailed, InvalidRequest, RaftError
from ...facade.node import Node
from ...raft.core.configuration import Wanted
from ...types import Address, Membership, MemberStatus, NodeId, format_address
from ..store import Answer, Store
from ..store.answers import error
from ..store.store import Announced
from ..wire import cluster
from ..wire.message import Message
from ..wire.protobuf import decode, encode
from ..wire.status import Code, EtcdError
from .keys import Method
from .peer_urls import FIRST_KEY, PeerUrls
from .readiness import Readiness
from .sender import User

PROMOTE_EVERY_S: Final = 0.5
"""The pause between two searches for learners that should vote."""

PEER_URLS_MAX: Final = 64
"""The maximum number of peer URLs of one member."""

_SHOULD_VOTE: Final = "voter"
"""The marker, in the `name` field of a stored record, for a learner that was added as a voter and awaits promotion.

The record is `Store.members[-id]`, and also reserves the ID. It is written before the member is added, and at first
only applies to a member with the address in it. Earlier releases keep and ignore such records, so members can be
replaced during an upgrade.
"""

_not_found = error(Code.NOT_FOUND, "member not found")
_urls_invalid = error(Code.INVALID_ARGUMENT, "given member URLs are invalid")
_not_encrypted = error(Code.INVALID_ARGUMENT, "the members do not use TLS between them: give an http URL")
_urls_exist = error(Code.FAILED_PRECONDITION, "Peer URLs already exists")
_id_exists = error(Code.FAILED_PRECONDITION, "member ID already exist")
_last_voter = error(Code.FAILED_PRECONDITION, "re-configuration failed due to not enough started members")
_not_learner = error(Code.FAILED_PRECONDITION, "can only promote a learner member")
_not_in_sync = error(
    Code.FAILED_PRECONDITION, "can only promote a learner member which is in sync with leader"
)


class Members:
    """Answers requests about the members, and promotes the learners that were added as voters.

    listed: the peer addresses of each member, as this member's command line gives them.
    """

    def __init__(
        self,
        node: Node[Any, Any, Any, Any],
        store: Store,
        readiness: Readiness,
        listed: Sequence[Sequence[Address]],
    ) -> None:
        self._node, self._store, self._readiness = node, store, readiness
        self._peer_urls = PeerUrls(node, store, listed)
        self._promoting = asyncio.create_task(self._promote_forever())
        self.methods: Final[dict[str, Method]] = {
            "MemberList": _method(cluster.MemberListRequest, self._list),
            "MemberAdd": _method(cluster.MemberAddRequest, self._add),
            "MemberRemove": _method(cluster.MemberRemoveRequest, self._remove),
            "MemberUpdate": _method(cluster.MemberUpdateRequest, self._update),
            "MemberPromote": _method(cluster.MemberPromoteRequest, self._promote),
        }

    def close(self) -> None:
        """Stop promoting learners."""
        self._promoting.cancel()

    async def _list(self, request: cluster.MemberListRequest) -> Message:
        known = await self._current() if request.linearizable else self._node.membership()
        return cluster.MemberListResponse(members=self._listed(known))

    async def _add(self, request: cluster.MemberAddRequest) -> Message:
        """Add a member with an unused ID.

        Its node is started with this ID and `join=True`, before or after this call.
        """
        known = await self._current()
        used = (abs(key) for key in self._store.announced if key < FIRST_KEY)
        id = 1 + max([*(member.id for member in known.members), *used])
        address, *others = self._free_addresses(request.peer_urls, known, id)
        record = Announced("" if request.is_learner else _SHOULD_VOTE, (format_address(address),))
        await self._store.announce(-id, record.name, list(record.client_urls))
        if self._store.announced[-id] != record:
            raise _id_exists()
        if others:
            await self._peer_urls.save(id, [address, *others])
        wanted = Wanted(id, *address, voter=False)
        membership = await _changed(self._node.members.change([wanted], version=known.version))
        # Remove the address from the member's record, so that the member is promoted even if its address changes.
        with suppress(RaftError):
            await self._store.announce(-id, record.name, [])
        return cluster.MemberAddResponse(
            member=self._described(_find(membership, id)), members=self._listed(membership)
        )

    async def _remove(self, request: cluster.MemberRemoveRequest) -> Message:
        known = await self._current()
        if [_find(known, request.id)] == [
            each for each in known.members if each.role in ("voter", "leaving")
        ]:
            raise _last_voter()
        membership = await _changed(self._node.members.remove(request.id))
        return cluster.MemberRemoveResponse(members=self._listed(membership))

    async def _update(self, request: cluster.MemberUpdateRequest) -> Message:
        known = await self._current()
        member = _find(known, request.id)
        address, *others = self._free_addresses(request.peer_urls, known, member.id)
        if address != (member.host, member.port):
            wanted = Wanted(member.id, *address, voter=member.role != "learner")
            known = await _changed(self._node.members.change([wanted], version=known.version))
        await self._peer_urls.save(member.id, [address, *others])
        return cluster.MemberUpdateResponse(members=self._listed(known))

    async def _promote(self, request: cluster.MemberPromoteRequest) -> Message:
        if _find(await self._current(), request.id).role not in ("learner", "joining"):
            raise _not_learner()
        if not self._is_connected(request.id):
            raise _not_in_sync()
        membership = await _changed(self._node.members.promote(request.id))
        return cluster.MemberPromoteResponse(members=self._listed(membership))

    async def _current(self) -> Membership:
        """Return the members, after the local store has caught up with the names and URLs that they have announced."""
        await self._readiness.catch_up()
        return await self._node.members.list()

    def _free_addresses(self, urls: list[str], known: Membership, id: NodeId) -> list[Address]:
        """Return the addresses in the URLs.

        Raises EtcdError if one is invalid, or belongs to another member than `id`.
        """
        if not 0 < len(urls) <= PEER_URLS_MAX:
            raise _urls_invalid()
        addresses = [_address_in(url, self._node.is_encrypted) for url in urls]
        taken = {text for each in known.members if each.id != id for text in self._peer_urls.addresses(each)}
        if not taken.isdisjoint(map(format_address, addresses)):
            raise _urls_exist()
        return addresses

    def _listed(self, membership: Membership) -> list[cluster.Member]:
        return list(map(self._described, membership.members))

    def _described(self, member: MemberStatus) -> cluster.Member:
        announced = self._store.announced.get(member.id)
        return cluster.Member(
            id=member.id,
            name="" if announced is None else announced.name,
            peer_urls=self._peer_urls.urls(member),
            client_urls=[] if announced is None else list(announced.client_urls),
            is_learner=member.role == "learner" and not self._awaits_vote(member),
        )

    # -- learners that should vote

    def _awaits_vote(self, member: MemberStatus) -> bool:
        """Return whether a member was added as a voter and still waits for its promotion.

        A demotion may follow the promotion before the record in the store is cleared. Then the member stays a learner.
        """
        return self._should_vote(member.id, [member]) and member.id not in self._node.demoted

    def _should_vote(self, id: NodeId, members: Iterable[MemberStatus]) -> bool:
        record = self._store.announced.get(-id)
        if record is None or record.name != _SHOULD_VOTE:
            return False
        address = tuple(format_address((each.host, each.port)) for each in members if each.id == id)
        return record.client_urls in ((), address)

    def _is_connected(self, id: NodeId) -> bool:
        status = self._node.status()
        return id == status.id or any(peer.id == id and peer.linked for peer in status.peers)

    async def _promote_forever(self) -> None:
        """Regularly promote the learners that were added as voters, and save the peer URLs of the founders.

        Every member does this, because the leader may not serve etcd's API. Equal requests become one change.
        """
        while True:
            await asyncio.sleep(PROMOTE_EVERY_S)
            for id in [-key for key, record in self._store.announced.items() if key < 0 and record.name]:
                # If the promotion fails, the member's record stays in the store, so the next round tries again.
                with suppress(RaftError, EtcdError):
                    if self._should_vote(id, self._node.membership().members):
                        await self._try_to_promote(id)
            with suppress(RaftError, EtcdError):
                await self._save_listed_urls()

    async def _save_listed_urls(self) -> None:
        """Store the peer URLs from the command line for members that have none stored, such as the initial members."""
        if self._peer_urls.unsaved():
            await self._readiness.catch_up()
            for id, addresses in self._peer_urls.unsaved().items():
                await self._peer_urls.save(id, addresses)

    async def _try_to_promote(self, id: NodeId) -> None:
        known = await self._current()
        if not self._should_vote(id, known.members):
            return
        member = next((each for each in known.members if each.id == id), None)
        if member is None or member.role == "voter" or not self._awaits_vote(member):
            await self._store.announce(-id, "", [])
        elif member.role == "learner" and self._is_connected(id):
            await self._node.members.change([Wanted(id, voter=True)], version=known.version)


def _method[M: Message](kind: type[M], answer: Callable[[M], Awaitable[Message]]) -> Method:
    async def call(request: bytes, _: User) -> Answer:
        # As in etcd, the header of these responses contains no revision.
        return Answer(0, encode(await answer(decode(kind, request))))

    return call


def _find(membership: Membership, id: NodeId) -> MemberStatus:
    for member in membership.members:
        if member.id == id:
            return member
    raise _not_found()


async def _changed(change: Awaitable[Membership]) -> Membership:
    """Wait for a change of the members. Raises EtcdError with the reason if it was refused."""
    try:
        return await change
    except (ChangeFailed, InvalidRequest) as refusal:
        raise EtcdError(Code.FAILED_PRECONDITION, f"etcdserver: {refusal}") from refusal


def _address_in(url: str, is_encrypted: bool) -> Address:
    """Return the host and port in a peer URL. Raises EtcdError if it is invalid."""
    try:
        parts = urlsplit(url.strip())
        host, port = parts.hostname, parts.port
    except ValueError:
        raise _urls_invalid() from None
    if not host or not port or len(host) > HOST_CHARS_MAX:
        raise _urls_invalid()
    if parts.scheme == "https" and not is_encrypted:
        raise _not_encrypted()
    return host, port
