"""`Discovery`: how a node finds the others by DNS names, and its own ID by its hostname."""

import re
import socket
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from ...class_names import encoded_as
from ...config import check_member
from ...errors import ConfigurationError
from ...types import Address, NodeId
from ..core.configuration import MEMBERS_MAX
from ..system.resolving import is_name, look_up

NAMES_MAX: Final = 2 * MEMBERS_MAX

type Resolve = Callable[[Address], Awaitable[Sequence[Address]]]
"""A function that returns all addresses for a name and a port, or raises OSError."""


async def _system_resolver(name: Address) -> Sequence[Address]:
    found = await look_up(name, socket.SOCK_STREAM)
    return [(str(sockaddr[0]), int(sockaddr[1])) for *_, sockaddr in found]


@encoded_as("totora.aio.api.discovery_names:Discovery")
@dataclass(frozen=True)
class Discovery:
    """Finds the other nodes by DNS names. Pass it to `Node` instead of `nodes`.

        Node(id_of_host(), Discovery([("raft.default.svc", 7000)], expect=3), entry_type=str, data_dir="data")

    names: one name that resolves to the addresses of all nodes, such as a headless service of Kubernetes, or several
        names or addresses, with their ports.
    expect: the number of nodes that form a new cluster, the same on all nodes. Not used if there is a cluster.
    address: the address under which the others reach this node. By default it is the hostname, completed with the one
        name that is given, or the name that begins with the hostname.
    resolve: returns all addresses of a name. By default the system's resolver is used.

    Raises ConfigurationError if `names`, `expect` or `address` is invalid.
    """

    names: Sequence[Address]
    expect: int
    address: Address | None = None
    resolve: Resolve = _system_resolver

    def __post_init__(self) -> None:
        names = tuple((host, port) for host, port in _listed(self.names))
        if not 0 < len(names) <= NAMES_MAX:
            raise ConfigurationError(
                f"names holds 1 to {NAMES_MAX} names or addresses of nodes, not {len(names)}"
            )
        for host, port in names:
            _check_address(host, port)
        object.__setattr__(self, "names", names)
        if type(self.expect) is not int or not 0 < self.expect <= MEMBERS_MAX:
            raise ConfigurationError(f"expect is a whole number from 1 to {MEMBERS_MAX}, not {self.expect!r}")
        if self.address is not None:
            (address,) = _listed([self.address])
            _check_address(*address)

    def own_address(self) -> Address:
        """Internal: return the address under which the others reach this node. Raises ConfigurationError if it cannot be derived
        from the hostname.
        """
        return self.address or _address_of_host(self.names, socket.gethostname())

    def listens_at(self) -> Address:
        """Internal: return the address to listen on: all interfaces if the address was derived from the hostname, because a new
        name may not resolve yet.
        """
        own = self.own_address()
        return own if self.address is not None or own in self.names else ("", own[1])


def _listed(names: Iterable[Any]) -> list[Address]:
    try:
        return [(host, port) for host, port in names]
    except TypeError, ValueError:
        raise ConfigurationError(f"names are pairs of a name and a port, not {names!r}") from None


def _check_address(host: object, port: object) -> None:
    try:
        check_member(1, host, port)
    except ConfigurationError:
        raise ConfigurationError(
            f"a name to discover by has a host and a port from 1 to 65535, not {(host, port)!r}"
        ) from None


def _address_of_host(names: Sequence[Address], host: str) -> Address:
    host = host.lower()
    if len(names) == 1 and is_name(names[0][0]):
        name, port = names[0]
        plain = name.lower().rstrip(".")
        whole = host == plain or host.endswith(f".{plain}")
        return (host if whole else f"{host.partition('.')[0]}.{plain}"), port
    own = [(name, port) for name, port in names if _begins_with(name.lower(), host)]
    if len(own) != 1:
        raise ConfigurationError(
            f"it is not clear which of the names to discover by is this host's, {host}: give the address under which the "
            "others reach it (address=, --advertise)"
        )
    return own[0]


def _begins_with(name: str, host: str) -> bool:
    return name == host or name.partition(".")[0] == host or name == host.partition(".")[0]


def id_of_host(host: str | None = None) -> NodeId:
    """Return the node ID for the ordinal of a hostname: 1 for `web-0`, 2 for `web-1`.

    host: the hostname. By default it is the name of this host.

    Raises ConfigurationError if the name does not end in a number.
    """
    name = socket.gethostname() if host is None else host
    found = re.search(r"-([0-9]{1,9})$", name.partition(".")[0])
    if found is None:
        raise ConfigurationError(
            f"the name of this host, {name}, ends in no ordinal as web-0 does: give the node an id"
        )
    return int(found[1]) + 1
