"""Maps the names of etcd's members to the IDs of nodes.

The members of a new cluster are numbered in the order of their names. One that is added later asks the others for the ID that
belongs to its peer URL. After the first start, the data directory contains the ID.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from ...aio.client import Client
from ...aio.system.disk import RealDisk
from ...config import checked_nodes
from ...errors import RaftError
from ...storage.identity import IDENTITY, foreign_files, read_identity
from ...types import Address, Membership, NodeId
from ..support.exits import Failed, Unusable
from ..support.running import run
from .flags import Flags, Url, parse_url
from .table import DISCOVERY


@dataclass(frozen=True, slots=True)
class InitialMembers:
    """The arguments of `Node` about the members."""

    id: NodeId
    nodes: dict[NodeId, Address]
    join: bool


def data_directory(flags: Flags) -> Path:
    return Path(flags.text("data-dir", f"{flags.text('name', 'default')}.etcd"))


def peer_urls(flags: Flags) -> list[Url]:
    """Where the node listens. Raises Unusable."""
    urls = flags.urls("listen-peer-urls", "http://localhost:2380")
    if len({url.scheme for url in urls}) > 1:
        raise flags.invalid("listen-peer-urls", "only http URLs, or only https URLs")
    return urls


def find_members(flags: Flags, tls: ssl.SSLContext | None) -> InitialMembers:
    """The ID of this node, and where it finds the others. Raises Unusable, Failed, ConfigurationError, OSError.

    tls: the context for connections to other members.
    """
    is_new = flags.choice("initial-cluster-state", "new", "existing") == "new"
    disk = RealDisk(str(data_directory(flags)), read_only=True)
    names = disk.list() if data_directory(flags).is_dir() else []
    if IDENTITY in names:
        identity = read_identity(disk)
        listed = {part.partition("=")[0] for part in flags.texts("initial-cluster")}
        if 0 < len(identity.nodes) < len(listed):
            flags.ignore(["initial-cluster"], "the cluster in the data directory began with fewer members")
        first = identity.configuration.member(identity.node_id)
        is_given = "initial-advertise-peer-urls" in flags
        address = _advertised(flags)[0].address if is_given or first is None else first.address
        return InitialMembers(identity.node_id, {identity.node_id: address}, join=True)
    if foreign_files(names):  # The node refuses this directory, and says what is in it.
        return InitialMembers(1, {1: _advertised(flags)[0].address}, join=True)
    if given := [name for name in DISCOVERY if name in flags]:
        raise Unusable(f"{flags.spelling(given[0])} is not supported: list the members in --initial-cluster")
    scheme = peer_urls(flags)[0].scheme
    for _, url in _listed(flags):
        if url.scheme != scheme:
            raise Unusable(
                f"the member at {url} and --listen-peer-urls differ in http and https: give all the same"
            )
    return founders(flags) if is_new else _added(flags, tls)


def founders(flags: Flags) -> InitialMembers:
    """The members of a new cluster. Each uses the first of its URLs. Raises Unusable, ConfigurationError."""
    _require_listed(flags)
    addresses = {name: url.address for name, url in reversed(_listed(flags))}
    if "" in addresses:
        raise flags.invalid("initial-cluster", "a name for each member")
    ids = {name: id for id, name in enumerate(sorted(addresses), 1)}
    nodes = checked_nodes((id, addresses[name]) for name, id in ids.items())
    return InitialMembers(ids[flags.text("name", "default")], nodes, join=False)


def _added(flags: Flags, tls: ssl.SSLContext | None) -> InitialMembers:
    own = _require_listed(flags)
    others = list(dict.fromkeys(url.address for _, url in _listed(flags) if url not in own))
    if not others:
        raise Unusable(
            "the state `existing` needs the other members in --initial-cluster, as etcdctl member add prints it"
        )

    async def ask() -> Membership:
        async with Client[object](enumerate(others, 1), tls=tls, insecure_plaintext=True) as client:
            return await client.members.list()

    try:
        members = run(ask, "in order", use_uvloop=False).members
    except RaftError as error:
        raise Failed(
            f"the other members in --initial-cluster did not send the list of members: {error}"
        ) from error
    nodes = {member.id: (member.host, member.port) for member in members}
    found = next((each for each in members if _is_among(nodes[each.id], own)), None)
    if found is None:
        raise Failed(f"the cluster has no member at {own[0]}: first run etcdctl member add with this URL")
    if found.store_id is not None:
        raise Failed(
            f"member {found.id:x} at {own[0]} was started before with another data directory: use that, "
            "or run etcdctl member remove and etcdctl member add"
        )
    return InitialMembers(found.id, nodes, join=True)


def _listed(flags: Flags) -> list[tuple[str, Url]]:
    """The names and URLs in the initial cluster, sorted. A member that was added and has not started has no name."""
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
    """The URLs at which the others reach this member. Default: those that it listens on."""
    return flags.urls("initial-advertise-peer-urls") or [
        url._replace(address=("localhost", url.address[1])) if url.is_everywhere else url
        for url in peer_urls(flags)
    ]


def _require_listed(flags: Flags) -> list[Url]:
    """The URLs of this member in the initial cluster. Raises Unusable if it is missing, or advertises others."""
    name = flags.text("name", "default")
    own = [url for each, url in _listed(flags) if each == name]
    if not own:
        raise Unusable(
            f"{flags.spelling('initial-cluster')} has no member {name!r}: add it, or correct --name"
        )
    for url in flags.urls("initial-advertise-peer-urls"):
        if not _is_among(url.address, [each for each in own if each.scheme == url.scheme]):
            raise Unusable(
                f"{flags.spelling('initial-advertise-peer-urls')} has {url}, but "
                f"{flags.spelling('initial-cluster')} has {name}={own[0]}: give both the same"
            )
    return own


def _is_among(address: Address, urls: Sequence[Url]) -> bool:
    """Whether one of the URLs has this address. As in etcd, a name equals its IP addresses."""
    hosts = [url.address[0] for url in urls if url.address[1] == address[1]]
    return address[0] in hosts or any(_resolved(host) & _resolved(address[0]) for host in hosts)


def _resolved(host: str) -> set[object]:
    with suppress(OSError):
        return {info[4][0] for info in socket.getaddrinfo(host, None)}
    return set()
