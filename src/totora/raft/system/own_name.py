"""Warns about a node that listens on loopback by mistake.

Debian and Ubuntu list the name of a host in /etc/hosts with the address 127.0.1.1. A node that listens on that name can reach the
others, but they cannot reach it.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from typing import Final

from ...config import is_loopback
from ...types import Address
from .resolving import is_name, look_up

ASK_AGAIN_S: Final = 30.0
"""How often the unresolved names of other nodes are looked up again.

They may resolve only once their hosts have started.
"""


async def warn_if_loopback(own: Address, others: Sequence[Address], warn: Callable[[str], None]) -> None:
    """Call `warn` with the address if `own` has a name that resolves only to loopback, and another node is elsewhere.

    This runs until that is known, so cancel it when the node stops.
    """
    # Only a host name can resolve to loopback by accident. An IP address or "all interfaces" is deliberate.
    if not own[0] or not is_name(own[0]):
        return
    if not others:
        return
    own_hosts = await _hosts_of(own)
    if not own_hosts or not all(map(is_loopback, own_hosts)):
        return
    while True:
        found = await asyncio.gather(*map(_hosts_of, others))
        if any(not is_loopback(host) for hosts in found for host in hosts):
            warn(own_hosts[0])
            return
        if all(found):
            return
        await asyncio.sleep(ASK_AGAIN_S)


async def _hosts_of(address: Address) -> list[str]:
    """Return the IP addresses of a host.

    A name that does not resolve has none; the attempt to listen or connect reports that.
    """
    try:
        return [str(sockaddr[0]) for *_, sockaddr in await look_up(address, socket.SOCK_STREAM)]
    except OSError:
        return []
