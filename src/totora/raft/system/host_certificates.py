"""`HostCheck`: accepts nodes whose certificates name hosts instead of node IDs, as those of etcd's members do.

The node that dials checks the certificate against the host that it has dialled. The node that accepts checks it against the
address from which the connection comes. A certificate that names no host is that of a client, and is refused.
"""

import asyncio
import ipaddress
import socket
import ssl
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from .dialling import task_of
from .resolving import is_name, look_up, name_of
from .tls import adjusted_pair, common_name

NAMES_MAX: Final = 32
"""The number of DNS names in a certificate that are resolved."""

_KEY: Final = "_totora_host_check"


@dataclass(frozen=True, slots=True)
class HostCheck:
    """What a certificate needs besides the signature of the CA.

    common_names, hosts: it must have one of these common names, and be valid for one of these hosts. An empty tuple
        allows any.
    checks_source: False lets a node connect from any address, for example through NAT.
    """

    common_names: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    checks_source: bool = True

    def apply_to(self, context: ssl.SSLContext) -> None:
        """Use this check, instead of that for `node-<id>`, for the connections of a node's context."""
        context.check_hostname = context.protocol == ssl.PROTOCOL_TLS_CLIENT
        context.hostname_checks_common_name = False
        # Trust an intermediate CA without its root, as etcd does.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        vars(context)[_KEY] = self

    async def refusal(self, certificate: Mapping[str, Any], source: str | None) -> str | None:
        """Return why a certificate is refused, or None if it is accepted.

        source: the IP address of the other side if it has opened the connection.
        """
        if (why := self.refusal_of_names(certificate)) is not None:
            return why
        hosts = _hosts_in(certificate)
        if not hosts or source is None or not self.checks_source or await _is_for_address(hosts, source):
            return None
        shown = f"shows the certificate of {common_name(certificate)!r}"
        return f"{shown}, which is not for its address {source}: add that address, or a name for it"

    def refusal_of_names(self, certificate: Mapping[str, Any]) -> str | None:
        """Return why a certificate is refused from any address, or None. A node checks its own renewals with this."""
        name, hosts = common_name(certificate), _hosts_in(certificate)
        shown = f"shows the certificate of {name!r}"
        if self.common_names and name not in self.common_names:
            return f"{shown}, which is not an allowed common name of peers"
        if self.hosts and not any(_is_for(hosts, host) for host in self.hosts):
            return f"{shown}, which is not for an allowed host name of peers"
        if not hosts and not self.common_names:
            return f"{shown}, which names no host: use the certificate of a peer, or allow this common name"
        return None


def _hosts_in(certificate: Mapping[str, Any]) -> list[str]:
    return [value for kind, value in certificate.get("subjectAltName", ()) if kind in ("DNS", "IP Address")]


def host_contexts(certificate: Path, key: Path, authority: Path) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return a node's TLS contexts as a server and as a client, for certificates that name hosts instead of node IDs.

    Raises ConfigurationError if the files cannot be loaded.
    """
    return adjusted_pair((certificate, key), (certificate, key), authority, HostCheck().apply_to)


def host_check_of(context: ssl.SSLContext | None) -> HostCheck | None:
    """Return the check that was applied to a context, or None if its certificates contain node IDs."""
    return getattr(context, _KEY, None)


def _is_for(hosts: list[str], host: str) -> bool:
    """Whether one of the hosts in a certificate is this one. A wildcard stands for one label (RFC 9525, 6.3)."""
    if not is_name(host):
        wanted = ipaddress.ip_address(host.partition("%")[0])
        return any(not is_name(each) and ipaddress.ip_address(each) == wanted for each in hosts)
    name = host.lower().removesuffix(".")
    return any(each.lower() in (name, f"*.{name.partition('.')[2]}") for each in hosts)


async def _is_for_address(hosts: list[str], source: str) -> bool:
    """Whether the hosts contain this IP address, a name that resolves to it, or its name in the reverse DNS."""
    if _is_for(hosts, source):
        return True
    names = list(filter(is_name, hosts))[:NAMES_MAX]
    if not names:
        return False

    async def has_reverse_name() -> bool:
        return _is_for(names, await name_of(source))

    async def resolves(name: str) -> bool:
        return _is_for([info[4][0] for info in await look_up((name, 0), socket.SOCK_STREAM)], source)

    # All names are looked up concurrently, so that one without an answer does not delay the others.
    asking = [task_of(has_reverse_name()), *(task_of(resolves(name)) for name in names if "*" not in name)]
    try:
        for answer in asyncio.as_completed(asking):
            with suppress(OSError):
                if await answer:
                    return True
        return False
    finally:
        for task in asking:
            task.cancel()
        await asyncio.gather(*asking, return_exceptions=True)
