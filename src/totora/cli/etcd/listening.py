"""The URLs that a member listens on: free ports for port 0, and conflicts between them."""

import socket
import sys
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from itertools import combinations
from typing import Final

from ..support.exits import Unusable
from .flags import Flags, Url, parse_url

PEERS: Final = "listen-peer-urls"
CLIENTS: Final = "listen-client-urls"

_DEFAULTS: Final = {
    PEERS: "http://localhost:2380",
    CLIENTS: "http://localhost:2379",
    "listen-client-http-urls": "",
    "listen-metrics-urls": "",
}


def listening_urls(flags: Flags, name: str) -> list[Url]:
    """Return the URLs in a `--listen-...` flag, or its default. Raises Unusable if one is invalid."""
    return flags.urls(name, _DEFAULTS[name])


def require_no_conflict(flags: Flags) -> None:
    """Raise Unusable if two URLs need the same socket. The system would only report that the address is in use."""
    urls = [(name, url) for name in _DEFAULTS for url in listening_urls(flags, name)]
    for (name, url), (other_name, other) in combinations(urls, 2):
        if not url.port or url.port != other.port:
            continue
        # Two peer URLs may have the same address, because one listener opens all of them, and each address only once.
        is_merged = name == other_name == PEERS and url.scheme == other.scheme
        if is_merged and url.is_everywhere == other.is_everywhere:
            continue
        if url.is_everywhere or other.is_everywhere or is_same_host(url.address[0], other.address[0]):
            why = (
                "" if url.scheme == other.scheme else ", and totora does not serve http and https on one port"
            )
            raise Unusable(
                f"{url} of {flags.spelling(name)} and {other} of {flags.spelling(other_name)} have the same "
                f"address{why}: remove one, or give it another port"
            )


def is_same_host(first: str, second: str) -> bool:
    """Whether two hosts are the same. As in etcd, a name equals each of its IP addresses."""
    return first == second or bool(_resolved(first) & _resolved(second))


def _resolved(host: str) -> set[object]:
    with suppress(OSError, UnicodeError):
        return {info[4][0] for info in socket.getaddrinfo(host, None)}
    return set()


@contextmanager
def with_chosen_ports(flags: Flags) -> Generator[Flags]:
    """Yield the flags with a free port in place of each port 0.

    Raises Unusable for an invalid URL, and OSError if no port can be reserved.

    The node must know its port before it listens, because that is stored with the members. An advertised port 0 stands for
    the port on which the member listens.
    """
    with ExitStack() as reserved:
        values = dict(flags.values)
        for name in _DEFAULTS:
            if not all(url.port for url in flags.urls(name)):
                urls = (url if url.port else url.at(_free_port(reserved)) for url in flags.urls(name))
                values[name] = ",".join(map(str, urls))
        # Only on Linux can the node bind a port that is still reserved, so other systems release the ports first.
        if sys.platform != "linux":
            reserved.close()
        yield replace(flags, values=values | _advertised(replace(flags, values=values)))


def _free_port(reserved: ExitStack) -> int:
    """Return a port that is free on all interfaces.

    A bound socket in `reserved` keeps the system from choosing it again.
    """
    sock = reserved.enter_context(socket.socket())
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind(("", 0))
    port: int = sock.getsockname()[1]
    return port


def _advertised(flags: Flags) -> dict[str, str]:
    """Return new values for the flags in which this member advertises port 0, with the port that it listens on."""

    def completed(url: Url, listening: str) -> Url:
        urls = listening_urls(flags, listening)
        alike = min(urls, key=lambda each: (each.scheme != url.scheme, each.address[0] != url.address[0]))
        return url if url.port else url.at(alike.port)

    def member(part: str) -> str:
        name, _, text = part.partition("=")
        url = parse_url(text) if name.strip() == flags.text("name", "default") else None
        return part if url is None or url.port else f"{name}={completed(url, PEERS)}"

    values: dict[str, str] = {}
    for name, listening in (("advertise-client-urls", CLIENTS), ("initial-advertise-peer-urls", PEERS)):
        if not all(url.port for url in flags.urls(name)):
            values[name] = ",".join(str(completed(url, listening)) for url in flags.urls(name))
    if (listed := list(map(member, flags.texts("initial-cluster")))) != flags.texts("initial-cluster"):
        values["initial-cluster"] = ",".join(listed)
    return values
