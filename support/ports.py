"""Finds free ports on the loopback interface."""

import os
import random
import socket
from collections.abc import Iterator
from functools import cache
from itertools import cycle, islice
from typing import Final

from totora import Address, NodeId

__all__ = ["HOST", "free_addresses"]

HOST: Final = "127.0.0.1"
PORTS: Final = range(11_000, 20_000)
"""Below the ports of the demo and of outgoing connections, which could take one before its server listens."""


def free_addresses(count: int) -> dict[NodeId, Address]:
    """Return addresses for nodes 1 to `count` that are free for TCP and UDP."""
    free = filter(_is_free, islice(_ports_of_process(os.getpid()), len(PORTS)))
    return {id: (HOST, port) for id, port in enumerate(islice(free, count), 1)}


@cache
def _ports_of_process(pid: int) -> Iterator[int]:
    """A port is repeated only after all others, because its server may not listen yet.

    Each worker of pytest-xdist has its own ports, so that no test takes the port of another test's stopped node.
    """
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    ports = PORTS[worker :: int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))]
    return cycle(random.Random(pid).sample(ports, len(ports)))


def _is_free(port: int) -> bool:
    try:
        with socket.create_server((HOST, port)), socket.socket(type=socket.SOCK_DGRAM) as datagrams:
            datagrams.bind((HOST, port))
    except OSError:
        return False
    return True
