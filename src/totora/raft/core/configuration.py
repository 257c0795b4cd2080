"""The members of a cluster, and the steps of a membership change (section 6; thesis, chapter 4).

Each step is an entry in the log, so any leader can continue the change:

    wanted -> catching up (new voters receive the log) -> joint (both sets of voters must agree) -> settled

Steps that a change does not need are skipped. Adding a learner, moving members and setting the lease take one entry. A removal
or a demotion begins with the joint configuration. The functions in this module have no side effects.
"""

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from ...class_names import encoded_as
from ...config import check_member
from ...errors import ConfigurationError, ProtocolError
from ...types import Address, NodeId, Number, format_address

MEMBERS_MAX: Final = 31
"""The maximum number of members of a cluster, including learners."""

REMOVED_MAX: Final = 32
"""The maximum number of removed or demoted members whose IDs are stored."""


class Member(msgspec.Struct, frozen=True, array_like=True):
    """A member, as stored in the log.

    store_id: the ID of its data directory. None: no leader has connected to the member yet.
    """

    id: NodeId
    host: str
    port: int
    store_id: bytes | None = None

    @property
    def address(self) -> Address:
        return self.host, self.port


@encoded_as("totora.core.configuration:Wanted")
class Wanted(msgspec.Struct, frozen=True, array_like=True):
    """The requested state of a member.

    host, port: its address. None: a member keeps its address. Set both or neither.
    voter: False: it receives the log but does not vote. None: it votes, but a member that gets a new address keeps its role.
        `Members.change` decides this before it sends the change. Only False without an address takes the vote of a voter, so
        that a repeated request to add a learner cannot reverse its promotion.
    """

    id: NodeId
    host: str | None = None
    port: int | None = None
    voter: bool | None = None

    @property
    def votes(self) -> bool:
        """Internal: whether the member is meant to vote."""
        return self.voter is not False


@encoded_as("totora.core.configuration:Change")
class Change(msgspec.Struct, frozen=True, array_like=True):
    """A requested membership change: members to add, move, promote or demote, and members to remove, all in one step.

    basis: the `Configuration.version` for which the change is meant. So a repeated request takes effect once, and a late one
        never.
    lease_ns: the new duration of leader leases, which is changed separately from the members. 0: no leases. None: no change.
    """

    add: tuple[Wanted, ...] = ()
    remove: tuple[NodeId, ...] = ()
    basis: int = 0
    lease_ns: Number | None = None

    @property
    def is_empty(self) -> bool:
        return not self.add and not self.remove and self.lease_ns is None


class Configuration(msgspec.Struct, frozen=True, array_like=True):
    """The members of a cluster, as agreed through the log (thesis, chapters 4 and 6).

    cluster_id: created by the first leader, and valid once it is committed. None only in the configuration with which a new
        cluster starts.
    voters, voters_old: IDs of members. `voters_old` is empty except during joint consensus. Members in neither set are learners.
    version: the number of changes so far, including the current one.
    joining: learners that become voters when they have caught up.
    leaving: members that are removed when the change settles.
    removed: the IDs of the nodes that were removed last, from the cluster or only from its voters (`demoted`).
    lease_ns: the duration of a leader lease. For this time after a message of the leader, a voter votes for no other server. So
        the leader can answer reads alone for a part of it (thesis 6.4.1). 0: no leases.
    """

    members: tuple[Member, ...]
    voters: frozenset[NodeId]
    voters_old: frozenset[NodeId] = frozenset()
    cluster_id: bytes | None = None
    version: int = 0
    joining: frozenset[NodeId] = frozenset()
    leaving: frozenset[NodeId] = frozenset()
    removed: tuple[NodeId, ...] = ()
    lease_ns: Number = 0

    def __post_init__(self) -> None:
        ids = [member.id for member in self.members]
        named = self.voters | self.voters_old | self.joining | self.leaving
        if len(ids) != len(set(ids)) or (ids and not self.voters) or not named <= set(ids):
            raise ValueError("members must be distinct and hold all voters, of which there must be one")

    @classmethod
    def unknown(cls) -> Configuration:
        """Return the empty configuration of a node that waits to be added. It learns the members from the log."""
        return cls((), frozenset())

    # -- queries

    def member(self, id: NodeId) -> Member | None:
        return next((member for member in self.members if member.id == id), None)

    def is_voter(self, id: NodeId) -> bool:
        return id in self.voters or id in self.voters_old

    @property
    def is_changing(self) -> bool:
        """Whether a change of the voters has begun and is not settled."""
        return bool(self.voters_old or self.joining)

    @property
    def demoted(self) -> frozenset[NodeId]:
        """The recently demoted members, except those that a later change has asked to vote again."""
        return frozenset(id for id in self.removed if self.member(id) is not None)

    def demoted_by(self, change: Change) -> frozenset[NodeId]:
        """Return the voters that the change turns into learners."""
        return self.voters.intersection(wanted.id for wanted in change.add if not wanted.votes)

    def has(self, change: Change) -> bool:
        """Whether this configuration fulfils the change, or will do so when the current change settles."""
        return self.outcome()._fulfils(change)

    def is_in_effect(self, change: Change) -> bool:
        """Whether this configuration fulfils the change both before and after the current change settles."""
        before = msgspec.structs.replace(self, voters=self.voters_old or self.voters)
        return not change.is_empty and before._fulfils(change) and self.has(change)

    def _fulfils(self, change: Change) -> bool:
        members = all(map(self._has, change.add)) and not any(map(self.member, change.remove))
        return members and change.lease_ns in (None, self.lease_ns)

    def _has(self, wanted: Wanted) -> bool:
        member = self.member(wanted.id)
        return (
            member is not None
            and (wanted.id in self.voters) == wanted.votes
            and (wanted.host is None or wanted.host == member.host)
            and (wanted.port is None or wanted.port == member.port)
        )

    def refusal(self, change: Change) -> str | None:
        """Return a sentence that says why the change is invalid, or None if it is valid."""
        return next(self._refusals(change), None)

    def _refusals(self, change: Change) -> Iterator[str]:
        added, gone = [wanted.id for wanted in change.add], set(change.remove)
        if change.is_empty:
            yield "nothing is to be changed"
        if change.lease_ns is not None and (added or gone):
            yield "the lease is changed by itself, without members"
        if change.lease_ns == self.lease_ns:
            yield (
                f"the lease is {_seconds(self.lease_ns)} already"
                if self.lease_ns
                else "there are no leases already"
            )
        if both := gone & set(added):
            yield f"node {min(both)} cannot replace itself: if it has lost its data, remove it, and then add it again"
        if len(set(added)) < len(added):
            yield "each member can be named once"
        if unknown := sorted(id for id in gone if self.member(id) is None):
            yield f"node {unknown[0]} is not a member"
        # The addresses that members give up are free in the same change, so that members can exchange them.
        leave_address = gone | {wanted.id for wanted in change.add if wanted.host is not None}
        addresses = {member.address: member.id for member in self.members if member.id not in leave_address}
        demoted = self.demoted_by(change)
        for wanted in change.add:
            member = self.member(wanted.id)
            if member is None and wanted.host is None and wanted.port is None:
                yield f"node {wanted.id} is not a member: give its address to add it"
            if (wanted.host, wanted.port) != (None, None) and (fault := _address_problem(wanted)) is not None:
                yield fault
            if member is not None and self._has(wanted):
                vote = "votes already" if wanted.votes else "is a learner already"
                yield f"node {wanted.id} {vote}" + ("" if wanted.host is None else ", at this address")
            if wanted.id in demoted and wanted.host is not None:
                yield f"node {wanted.id} votes: demote it to make it a learner"
            if demoted and wanted.votes and wanted.id not in self.voters:
                # The configuration in which a new voter catches up cannot record a pending demotion.
                # So a leader that is elected meanwhile would not know of it.
                yield f"a change that demotes a voter cannot add one: give node {wanted.id} its vote first"
            if wanted.host is not None and wanted.port is not None:
                other = addresses.setdefault((wanted.host, wanted.port), wanted.id)
                if other != wanted.id:
                    yield f"{format_address((wanted.host, wanted.port))} is the address of node {other} already"
        if len(addresses) > MEMBERS_MAX:
            yield f"a cluster has at most {MEMBERS_MAX} members"
        if not self.voters - gone - demoted and not any(wanted.votes for wanted in change.add):
            yield "a cluster needs a voter: add another one first"

    # -- changes

    def with_member(self, changed: Member) -> Configuration:
        """Return this configuration with one member replaced."""
        return msgspec.structs.replace(
            self, members=tuple(changed if member.id == changed.id else member for member in self.members)
        )

    def with_stores(self, store_ids: Mapping[NodeId, bytes]) -> Configuration:
        """Return this configuration with the data directory IDs that became known since.

        Without new ones, returns the same object.
        """
        configuration = self
        for member in self.members:
            store_id = store_ids.get(member.id)
            if member.store_id is None and store_id is not None:
                configuration = configuration.with_member(msgspec.structs.replace(member, store_id=store_id))
        return configuration

    def founded(self, cluster_id: bytes) -> Configuration:
        return msgspec.structs.replace(self, cluster_id=cluster_id)

    def begun(self, change: Change) -> Configuration:
        """Return the first step of a valid change. New voters are learners first, and moved members have their new addresses.

        If there are no new voters, this is already the joint or the settled configuration.
        """
        members = {member.id: member for member in self.members}
        for wanted in change.add:
            known = members.get(wanted.id)
            if known is None:
                assert wanted.host is not None, "a valid change has the address of each new member"
                assert wanted.port is not None, "a valid change has the address of each new member"
                members[wanted.id] = Member(wanted.id, wanted.host, wanted.port)
            else:
                host, port = wanted.host or known.host, wanted.port or known.port
                members[wanted.id] = Member(wanted.id, host, port, known.store_id)
        returning = {wanted.id for wanted in change.add if wanted.votes or self.member(wanted.id) is None}
        begun = msgspec.structs.replace(
            self,
            members=tuple(members.values()),
            version=self.version + 1,
            lease_ns=self.lease_ns if change.lease_ns is None else change.lease_ns,
            joining=frozenset(wanted.id for wanted in change.add if wanted.votes) - self.voters,
            leaving=frozenset(change.remove),
            removed=tuple(id for id in self.removed if id not in returning),
        )
        return begun if begun.joining else begun.joint(self.demoted_by(change))

    def joint(self, demoted: frozenset[NodeId] = frozenset()) -> Configuration:
        """Return the configuration in which the old and the new voters must agree (joint consensus, section 6).

        This is the next step when the new voters have caught up. If the set of voters stays the same, returns the settled
        configuration.

        demoted: the voters that stay members without a vote.
        """
        voters = (self.voters | self.joining) - self.leaving - demoted
        if voters == self.voters:
            return self.settled()
        return msgspec.structs.replace(
            self,
            voters=voters,
            voters_old=self.voters,
            joining=frozenset(),
            removed=self._removed_with(demoted),
        )

    def settled(self) -> Configuration:
        """Return the last step of a change: only the new set of voters, without the removed members."""
        return msgspec.structs.replace(
            self,
            members=tuple(member for member in self.members if member.id not in self.leaving),
            voters_old=frozenset(),
            joining=frozenset(),
            leaving=frozenset(),
            removed=self._removed_with(self.leaving),
        )

    def _removed_with(self, ids: frozenset[NodeId]) -> tuple[NodeId, ...]:
        earlier = (id for id in self.removed if id not in ids)
        return (*earlier, *sorted(ids))[-REMOVED_MAX:]

    def abandoned(self) -> Configuration:
        """Return the configuration after a change is given up. The new voters remain learners, and no member is removed."""
        return msgspec.structs.replace(self, joining=frozenset(), leaving=frozenset())

    def outcome(self) -> Configuration:
        """Return the configuration after the current change has settled. Without a change, this is the configuration itself."""
        if not self.is_changing:
            return self
        return (self if self.voters_old else self.joint()).settled()

    # -- encoding

    def encode(self) -> bytes:
        # A frozenset has no order. The encoder sorts it, so the same configuration has the same bytes on every node.
        return _ENCODER.encode(self)

    @classmethod
    def decode(cls, data: bytes | memoryview) -> Configuration:
        """Decode a configuration. Raises ProtocolError if it is invalid or has no voter."""
        try:
            configuration = _DECODER.decode(data)
        except msgspec.MsgspecError as error:
            raise ProtocolError("configuration", str(error)) from error
        if not configuration.voters:
            raise ProtocolError("configuration", "it has no voter")
        return configuration


def _seconds(time_ns: int) -> str:
    return f"{time_ns / 1e9:g} s"


def _address_problem(wanted: Wanted) -> str | None:
    """Return why the requested address is invalid, or None if it is valid.

    An invalid address must not get into the log, because every member would try to connect to it.
    """
    try:
        check_member(wanted.id, wanted.host, wanted.port)
    except ConfigurationError as error:
        return str(error)
    return None


_ENCODER: Final = msgspec.msgpack.Encoder(order="deterministic")
_DECODER: Final = msgspec.msgpack.Decoder(Configuration)
