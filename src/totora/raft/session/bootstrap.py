"""`Bootstrap`: how nodes that find each other agree on the members of a new cluster, and never create two clusters.

    look at addresses -> see who is there -> all N see the same N -> vote, durably -> all N voted for the same list -> start

Nodes ask each other. Answering changes nothing. docs/design/members.md shows why no two lists can start. It depends on three
rules:

* a directory votes for one list in its life, and only for a list that contains it;
* a node starts a list only if it knows that all directories in it have voted for it;
* a node that knows a cluster, or a list, does not vote any more.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NoReturn

from ...config import checked_nodes
from ...errors import ConfigurationError
from ...types import Address, NodeId, format_address
from ..core.configuration import MEMBERS_MAX, Member
from ..wire.presence import Present, digest_of, match_member

ADDRESSES_MAX: Final = 2 * MEMBERS_MAX
"""The most addresses that a discovery name may resolve to: one for IPv4 and one for IPv6 for each member."""


@dataclass(frozen=True, slots=True)
class Wait:
    """A step of the bootstrap: nothing can be done yet. `why` describes the current state, for logging."""

    why: str


@dataclass(frozen=True, slots=True)
class Promise:
    """A step of the bootstrap: store durably that this node votes for these members, then call `promised_durably`."""

    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class Begin:
    """A step of the bootstrap: all members have voted for this list, so store it durably and start the cluster."""

    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class Join:
    """A step of the bootstrap: a cluster exists, so start and wait to be added or contacted.

    why: a sentence that names a node of that cluster.
    """

    why: str


Step = Wait | Promise | Begin | Join


class Bootstrap:
    """The decisions of one node while it agrees with others on the members of a new cluster.

    Its owner asks all addresses repeatedly, passes the answers on, and does what `step` returns.

    me: this node, with the ID of its data directory.
    expect: the number of members of the new cluster.
    promised: the list of members that the data directory has already voted for, if any.
    """

    def __init__(self, me: Member, expect: int, promised: tuple[Member, ...] = ()) -> None:
        assert me.store_id is not None, "a node opens its directory before it answers"
        self.me = me
        self.expect = expect
        self.promised = promised
        self._answers: dict[Address, Present | str] = {}
        self._silent: set[Address] = set()
        self._unresolved: dict[str, str] = {}
        self._promises: dict[bytes, bytes] = {}

    # -- what happened

    def set_addresses(self, addresses: Iterable[Address], unresolved: Mapping[str, str]) -> None:
        """Set the addresses of possible members, and the names that could not be resolved, each with the reason."""
        found = dict.fromkeys(addresses)
        if len(found) > ADDRESSES_MAX:
            raise ConfigurationError(
                f"the name for the discovery has {len(found)} addresses, more than {ADDRESSES_MAX}: use a name that resolves to "
                "these nodes only"
            )
        self._answers = {address: self._answers.get(address, "no answer yet") for address in found}
        self._silent.intersection_update(found)
        self._unresolved = dict(unresolved)

    def heard(self, address: Address, present: Present) -> None:
        """Record the answer of the node at this address. It must have been asked after this node was started."""
        if address in self._answers:
            self._answers[address] = present
            self._silent.discard(address)
        self._note(present)

    def missed(self, address: Address, why: str, *, is_silent: bool = True) -> None:
        """Record that no node has introduced itself at this address.

        is_silent: nothing has accepted the connection. Otherwise a node may be there, which refuses this one.
        """
        if address in self._answers:
            self._answers[address] = why
            self._silent = self._silent | {address} if is_silent else self._silent - {address}

    def promised_durably(self, members: tuple[Member, ...]) -> None:
        assert not self.promised, "a directory promises once"
        self.promised = members
        for answer in self._answers.values():
            if isinstance(answer, Present):
                self._note(answer)

    def _note(self, present: Present) -> None:
        """Remember for which member list another node has voted, if that node is in the list that this node voted for.

        Votes never change, so an old answer counts too.
        """
        if present.promised and match_member(self.promised, present.node_id, present.store_id) == "same":
            self._promises[present.store_id] = present.promised

    # -- what is said

    def present(self, version: int, id: NodeId, store_id: bytes) -> Present:
        """Return this node's answer to the discovery request of node `id`."""
        assert self.me.store_id is not None, "a node opens its directory before it answers"
        return Present(
            version,
            self.me.id,
            self.me.store_id,
            self.me.host,
            self.me.port,
            self.expect,
            digest_of(self._all()) if not self.promised and self._blocker() is None else b"",
            digest_of(self.promised) if self.promised else b"",
            you=match_member(self.promised, id, store_id),
        )

    # -- what follows

    def step(self) -> Step:
        """Return what to do next. Raises ConfigurationError for errors that a person must correct."""
        others = self._others()
        known = [(address, other) for address, other in others if other.has_cluster]
        return self._join_existing(known) or (
            self._await_votes(others) if self.promised else self._vote(others)
        )

    def _join_existing(self, known: list[tuple[Address, Present]]) -> Begin | Join | None:
        if not known:
            return None
        mine = digest_of(self.promised) if self.promised else None
        if any(other.founders == mine for _, other in known):
            return Begin(self.promised)
        for address, other in known:
            if other.you == "another":
                raise ConfigurationError(
                    f"node {self.me.id} of the cluster that {_node_at(address, other)} belongs to had another data directory: "
                    "restore that, or remove the member and add it again (totora members)"
                )
        address, other = next(((p, o) for p, o in known if o.you == "same"), known[0])
        if self.promised and other.you != "same":
            raise ConfigurationError(
                f"this data directory has agreed to start a cluster with nodes {_ids(self.promised)}, but "
                f"{_node_at(address, other)} belongs to another one: correct the name for the discovery or, if the first one "
                "never started, use an empty data_dir"
            )
        return Join(f"{_node_at(address, other)} belongs to a cluster")

    def _await_votes(self, others: list[tuple[Address, Present]]) -> Step:
        """Return `Begin` if all others have voted for the same list as this node, or else `Wait`."""
        mine = digest_of(self.promised)
        missing = [
            member
            for member in self.promised
            if member.id != self.me.id and self._promises.get(member.store_id or b"") != mine
        ]
        if not missing:
            return Begin(self.promised)
        for address, other in others:
            if match_member(self.promised, other.node_id, other.store_id) == "another":
                return Wait(
                    f"{_node_at(address, other)} has another data directory than the one that was agreed on: restore that; or, "
                    f"if none of nodes {_ids(self.promised)} has begun, start them all with empty directories"
                )
        awaited = [member for member in self.promised if member not in missing]
        return Wait(
            f"{len(awaited)} of {len(self.promised)} nodes are known to have promised ({_ids(awaited)})"
        )

    def _vote(self, others: list[tuple[Address, Present]]) -> Step:
        """Vote for the list of founding members, if all other nodes see the same list."""
        self._check_consistency(others)
        blocker = self._blocker()
        if blocker is not None:
            return Wait(blocker)
        everyone = self._all()
        mine = digest_of(everyone)
        for address, other in others:
            if other.promised and other.promised != mine:
                return Wait(
                    f"{_node_at(address, other)} has agreed to start a cluster with other nodes or directories: "
                    "restore those or, "
                    "if it never started, start all nodes with empty directories"
                )
        if all(mine in (other.seen, other.promised) for _, other in others):
            return Promise(everyone)
        return Wait(f"nodes {_ids(everyone)} are here and compare what they see")

    def _check_consistency(self, others: list[tuple[Address, Present]]) -> None:
        """Raise ConfigurationError for errors that waiting does not correct."""
        for address, other in others:
            if other.node_id == self.me.id:
                _fail(
                    f"{format_address(address)} has the id {self.me.id} too, and another data directory: "
                    "give every node its own id"
                )
            if other.expect not in (0, self.expect):
                _fail(
                    f"{_node_at(address, other)} expects {other.expect} nodes, this one {self.expect}: give all the same number"
                )
        bootstrapping = {other.node_id for _, other in others if other.expect} | {self.me.id}
        if len(bootstrapping) > self.expect:
            listed = ", ".join(map(str, sorted(bootstrapping)))
            _fail(
                f"found nodes {listed}, but the new cluster starts with {self.expect}: start only these, "
                "and the others when the cluster runs"
            )

    def _blocker(self) -> str | None:
        """Return why this node does not see exactly the nodes that it expects, or None if it does."""
        others = self._others()
        here = {other.node_id: (address, other) for address, other in others}
        if len(here) < len(others):
            address, other = next((p, o) for p, o in others if here[o.node_id][1] is not o)
            first, second = format_address(address), format_address(here[other.node_id][0])
            return f"two nodes have the id {other.node_id}, at {first} and {second}: give each its own"
        for address, other in others:
            if not other.expect:
                has = "belongs to a cluster" if other.has_cluster else "waits to be added to a cluster"
                return f"{_node_at(address, other)} {has}"
        silent = [*self._unresolved.items()]
        silent += [
            (format_address(address), answer)
            for address, answer in self._answers.items()
            if isinstance(answer, str) and not self._is_family_unused(address)
        ]
        if len(others) + 1 != self.expect or silent:
            awaited = f"{len(others) + 1} of {self.expect} nodes are here ({_ids(self._all())})"
            problem = "; ".join(f"{where}: {why}" for where, why in silent[:3])
            return f"{awaited}; {problem}" if problem else awaited
        try:
            checked_nodes((member.id, member.address) for member in self._all())
        except ConfigurationError as error:
            return str(error)
        return None

    def _is_family_unused(self, address: Address) -> bool:
        """Whether all addresses of this one's family, IPv4 or IPv6, are silent, and this node answers in the other.

        A name may list each host in both families, although the nodes listen in one. Only this node's own answer shows
        which one that is.
        """
        family = (each for each in self._answers if (":" in each[0]) == (":" in address[0]))
        found = {each.store_id for each in self._answers.values() if isinstance(each, Present)}
        return self._silent.issuperset(family) and self.me.store_id in found

    def _others(self) -> list[tuple[Address, Present]]:
        """Return the other nodes that answer, each once, because a node may have several addresses."""
        known: dict[bytes, tuple[Address, Present]] = {}
        for address, answer in self._answers.items():
            if isinstance(answer, Present) and answer.store_id != self.me.store_id:
                known.setdefault(answer.store_id, (address, answer))
        return list(known.values())

    def _all(self) -> tuple[Member, ...]:
        members = [self.me, *(other.member for _, other in self._others())]
        return tuple(sorted(members, key=lambda member: member.id))


def _fail(why: str) -> NoReturn:
    raise ConfigurationError(why)


def _node_at(address: Address, other: Present) -> str:
    return f"node {other.node_id} at {format_address(address)}"


def _ids(members: Iterable[Member]) -> str:
    return ", ".join(str(member.id) for member in members)
