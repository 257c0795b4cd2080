"""Maps the names of etcd's members to the IDs of nodes.

The members of a new cluster are numbered in the order of their names. If the cluster runs already, a member asks the others for
the ID that belongs to its peer URL. After the first start, the data directory contains the ID.
"""

import random
import ssl
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ...config import checked_nodes
from ...errors import RaftError
from ...facade.client import Client
from ...offline.frozen import frozen
from ...ports import Disk
from ...raft.storage.identity import IDENTITY, Identity, foreign_files, read_identity
from ...raft.system.shared_directory import shared_disk
from ...types import Address, Membership, MemberStatus, NodeId, NodeStatus
from ..support.exits import Failed, Unusable
from ..support.running import run
from .flags import Flags, Url, parse_url
from .listening import PEERS, is_same_host, listening_urls
from .table import DISCOVERY

LOOK_S: Final = 2.0
"""How long a member with the state `new` waits for the others to say whether their cluster runs already."""


@dataclass(frozen=True, slots=True)
class InitialMembers:
    """The arguments `id`, `nodes` and `join` with which the `Node` of a member is created."""

    id: NodeId
    nodes: dict[NodeId, Address]
    join: bool


def data_directory(flags: Flags) -> Path:
    return Path(flags.text("data-dir", f"{flags.text('name', 'default')}.etcd"))


def peer_urls(flags: Flags) -> list[Url]:
    """Return the URLs on which the node listens for other members. Raises Unusable if they mix http and https."""
    urls = listening_urls(flags, PEERS)
    if len({url.scheme for url in urls}) > 1:
        raise flags.invalid(PEERS, "only http URLs, or only https URLs")
    return urls


def has_state_new(flags: Flags) -> bool:
    return flags.choice("initial-cluster-state", "new", "existing") == "new"


def listed_addresses(flags: Flags) -> list[list[Address]]:
    """Return the addresses of each named member in --initial-cluster.

    The result is empty if that flag is invalid, which is no error after the first start.
    """
    by_name: dict[str, list[Address]] = {}
    with suppress(Unusable):
        for name, url in _listed(flags):
            by_name.setdefault(name, []).append(url.address)
    return [addresses for name, addresses in by_name.items() if name]


def find_members(flags: Flags, tls: ssl.SSLContext | None) -> InitialMembers:
    """Find the ID of this node and the addresses of members, from its data directory, its flags or the cluster.

    Raises Unusable or ConfigurationError for invalid flags or data, Failed if it cannot join, and OSError if the data
    directory cannot be read.

    tls: the context for connections to other members.
    """
    is_new = has_state_new(flags)
    disk = shared_disk(data_directory(flags))
    names = disk.list() if data_directory(flags).is_dir() else []
    if IDENTITY in names:
        identity = read_identity(disk)
        if is_new and (corrected := _corrected_founders(flags, disk, identity)) is not None:
            return corrected
        listed = {part.partition("=")[0] for part in flags.texts("initial-cluster")}
        if 0 < len(identity.nodes) < len(listed):
            flags.ignore(["initial-cluster"], "the cluster in the data directory began with fewer members")
        first = identity.configuration.member(identity.node_id)
        is_given = "initial-advertise-peer-urls" in flags
        address = _advertised(flags)[0].address if is_given or first is None else first.address
        return InitialMembers(identity.node_id, {identity.node_id: address}, join=True)
    # Any ID will do for a directory with foreign files, because the node refuses it and says what is in it.
    if foreign_files(names):
        return InitialMembers(1, {1: _advertised(flags)[0].address}, join=True)
    if given := [name for name in DISCOVERY if name in flags]:
        raise Unusable(f"{flags.spelling(given[0])} is not supported: list the members in --initial-cluster")
    scheme = peer_urls(flags)[0].scheme
    for _, url in _listed(flags):
        if url.scheme != scheme:
            raise Unusable(
                f"the member at {url} and --listen-peer-urls differ in http and https: give all the same"
            )
    return _first_start(flags, tls, is_new=is_new)


def founders(flags: Flags) -> InitialMembers:
    """Return the members of a new cluster.

    Each uses the first of its URLs. Raises Unusable or ConfigurationError if the list is invalid.
    """
    _require_listed(flags, all)
    addresses = {name: url.address for name, url in reversed(_listed(flags))}
    if "" in addresses:
        raise flags.invalid("initial-cluster", "a name for each member")
    ids = {name: id for id, name in enumerate(sorted(addresses), 1)}
    nodes = checked_nodes((id, addresses[name]) for name, id in ids.items())
    return InitialMembers(ids[flags.text("name", "default")], nodes, join=False)


def _corrected_founders(flags: Flags, disk: Disk, identity: Identity) -> InitialMembers | None:
    """Return the founders if their addresses were changed while the log is empty, as after a failed start, or None."""
    first = {member.id: member.address for member in identity.configuration.members}
    # A restart needs no valid list, and the node itself reports a directory that it cannot use.
    with suppress(Unusable, RaftError):
        given = founders(flags)
        if given.id == identity.node_id and given.nodes.keys() == first.keys() and given.nodes != first:
            with frozen(disk, random.SystemRandom(), checks_parts=False) as found:
                return None if found.recovered.last_index else given
    return None


def _first_start(flags: Flags, tls: ssl.SSLContext | None, *, is_new: bool) -> InitialMembers:
    """Find the ID of this node and the other members, for a start with an empty data directory.

    The ID is stored for good. So if the cluster runs already, it decides the ID, whatever --initial-cluster-state says.
    """
    # A running cluster may list a member with only one of its URLs, for example after `totora members add`.
    own = _require_listed(flags, all if is_new else any)
    others = list(dict.fromkeys(url.address for _, url in _listed(flags) if url not in own))
    if is_new:
        # A running cluster is asked before the list of founders is checked, because the list that `member add` prints
        # can have members without names.
        with suppress(RaftError):
            if others and (running := _ask(others, tls, if_running=True)) is not None:
                return _place_in(running, own, _founders_if_valid(flags))
        return founders(flags)
    if not others:
        raise Unusable(
            "the state `existing` needs the other members in --initial-cluster, as etcdctl member add prints it"
        )
    try:
        running = _ask(others, tls, if_running=False)
    except RaftError as error:
        raise Failed(
            f"the other members in --initial-cluster did not send the list of members: {error}. "
            "The state `existing` needs a running majority of them. "
            "A founding member that has never started can use the state `new` instead"
        ) from error
    assert running is not None, "the members were asked in any case"
    return _place_in(running, own, None)


def _founders_if_valid(flags: Flags) -> InitialMembers | None:
    return founders(flags) if all(name for name, _ in _listed(flags)) else None


def _ask(others: Sequence[Address], tls: ssl.SSLContext | None, *, if_running: bool) -> Membership | None:
    """Ask the other members for the list of members, as a majority confirms it. Raises RaftError if none does.

    An outdated list could hide that this member has started before.

    if_running: return None unless one of the others belongs to a cluster.
    """

    async def ask() -> Membership | None:
        async with Client[object](enumerate(others, 1), tls=tls, insecure_plaintext=True) as client:
            if if_running:
                statuses = await client.statuses(timeout_s=LOOK_S)
                if not any(isinstance(each, NodeStatus) and each.cluster_id for each in statuses.values()):
                    return None
            return await client.members.list()

    return run(ask, "in order", use_uvloop=False)


def _place_in(running: Membership, own: Sequence[Url], named: InitialMembers | None) -> InitialMembers:
    """Find this member in a running cluster by its URLs. Raises Failed if it is no member, or has lost its data.

    named: its ID and the members according to its flags, if it is a founding member. The flags may have other addresses
        than the cluster, as with proxies.
    """
    nodes = {member.id: (member.host, member.port) for member in running.members}
    found = next((each for each in running.members if _is_among(nodes[each.id], own)), None)
    if named is not None and _is_awaited(named.id, running.members):
        is_as_listed = not running.version and nodes.keys() == named.nodes.keys()
        if found is None or (found.id == named.id and is_as_listed):
            return named
    if found is None:
        raise Failed(f"the cluster has no member at {own[0]}: first run etcdctl member add with this URL")
    if found.store_id is not None:
        raise Failed(
            f"member {found.id:x} at {own[0]} was started before with another data directory: use that, "
            "or run etcdctl member remove and etcdctl member add"
        )
    # A joining node waits for a change of the members. If the cluster has never had one, this node is a founder and
    # must not wait.
    return InitialMembers(found.id, nodes, join=running.version > 0)


def _is_awaited(id: NodeId, members: Iterable[MemberStatus]) -> bool:
    """Whether this is a founder that has never started. Added members vote only after their first start."""
    return any(each.id == id and each.role == "voter" and each.store_id is None for each in members)


def _listed(flags: Flags) -> list[tuple[str, Url]]:
    """Return the names and URLs in the initial cluster, sorted.

    A member that was added and has not started has no name.
    """
    if "initial-cluster" not in flags:
        return [(flags.text("name", "default"), url) for url in _advertised(flags)]
    listed: list[tuple[str, Url]] = []
    for part in flags.texts("initial-cluster"):
        name, _, text = part.partition("=")
        if (url := parse_url(text)) is None:
            raise flags.invalid(
                "initial-cluster", "members such as a=http://10.0.0.1:2380,b=http://10.0.0.2:2380"
            )
        listed.append((name.strip(), url))
    return sorted(listed, key=lambda pair: (pair[0], str(pair[1])))


def _advertised(flags: Flags) -> list[Url]:
    """Return the URLs at which the others reach this member. Default: those that it listens on."""
    return flags.urls("initial-advertise-peer-urls") or [
        url._replace(address=("localhost", url.address[1])) if url.is_everywhere else url
        for url in peer_urls(flags)
    ]


def _require_listed(flags: Flags, enough: Callable[[Iterable[bool]], bool]) -> list[Url]:
    """Return the URLs of this member in the initial cluster. Raises Unusable if it is missing, or advertises others.

    enough: whether `all` advertised URLs must be listed, or `any`.
    """
    name, listed = flags.text("name", "default"), _listed(flags)
    if unknown := [url for _, url in listed if not url.port]:
        raise Unusable(f"the members cannot connect to port 0 in {unknown[0]}: give the port of that member")
    own = [url for each, url in listed if each == name]
    if not own:
        raise Unusable(
            f"{flags.spelling('initial-cluster')} has no member {name!r}: add it, or correct --name"
        )
    is_listed = {
        url: _is_among(url.address, [each for each in own if each.scheme == url.scheme])
        for url in flags.urls("initial-advertise-peer-urls")
    }
    if is_listed and not enough(is_listed.values()):
        missing = next(url for url in is_listed if not is_listed[url])
        raise Unusable(
            f"{flags.spelling('initial-advertise-peer-urls')} has {missing}, but "
            f"{flags.spelling('initial-cluster')} has {name}={own[0]}: give both the same"
        )
    return own


def _is_among(address: Address, urls: Sequence[Url]) -> bool:
    """Whether one of the URLs has this address."""
    hosts = [url.address[0] for url in urls if url.port == address[1]]
    return address[0] in hosts or any(is_same_host(host, address[0]) for host in hosts)
