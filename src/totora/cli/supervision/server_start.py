"""When the command of `totora run` may start, and which nodes it gets."""

import asyncio
import logging
import os
import signal
import time
from collections.abc import Mapping
from contextlib import AbstractContextManager, suppress
from typing import Any, Final

from ...config import checked_nodes, decimal_host
from ...errors import ConfigurationError
from ...facade.node import Node
from ...monitoring.health import Readiness
from ...raft.system.log_messages import log_event
from ...types import Address, Membership, NodeId
from .children import handling_signals

ASK_S: Final = 2.0
"""How long each check of the node's readiness waits for the leader, before the user's command starts."""

RETRY_S: Final = 0.1

SILENT_S: Final = 1.0
"""How long the user's command may wait for the node before that is logged. A shorter wait is a normal start."""

REPEAT_S: Final = 5.0
"""The shortest time between two log lines about why the command waits. An unchanged reason is logged only once."""


def ignoring_server_signals() -> AbstractContextManager[None]:
    """Ignore SIGUSR1 and SIGUSR2 within the block, and also SIGHUP unless this process runs at a terminal.

    These signals ask a server to reload or to reopen its logs. They must not end the node while no server runs.
    """
    # At a terminal, SIGHUP means that the user has closed it, so that signal must still end the node.
    is_at_terminal = any(map(os.isatty, range(3)))
    numbers = [signal.SIGUSR1, signal.SIGUSR2, *([] if is_at_terminal else [signal.SIGHUP])]
    return handling_signals(numbers, lambda _: None)


async def until_restart_request() -> None:
    """Wait for SIGURG, which asks for a restart of the command alone."""
    loop, requested = asyncio.get_running_loop(), asyncio.Event()
    with handling_signals([signal.SIGURG], lambda _: loop.call_soon_threadsafe(requested.set)):
        await requested.wait()


async def until_ready(node: Node[Any]) -> None:
    """Wait until the cluster can answer a client of this node, and log the reason meanwhile."""
    readiness, logged, next_line_s = Readiness(node, ASK_S), None, time.monotonic() + SILENT_S
    while (problem := await readiness.check()) is not None:
        status = node.status()
        is_suspect = status.quarantined or status.unusable or (status.code_disagrees and not status.verifying)
        if is_suspect and status.leader is not None:
            # This node's state is in doubt or unusable, so it will not become ready until an operator acts.
            # Start the user's command anyway, because the rest of the cluster can serve it meanwhile.
            return
        why = f"{status.why or problem}; the command starts when this node is ready"
        if why != logged and time.monotonic() >= next_line_s:
            log_event(logging.INFO, "waiting", {"node": status.id, "why": why})
            logged, next_line_s = why, time.monotonic() + REPEAT_S
        await asyncio.sleep(RETRY_S)


def addresses_for_clients(membership: Membership, listed: Mapping[NodeId, Address]) -> dict[NodeId, Address]:
    """Return all members, and the listed nodes that may become members.

    A listed address has priority, because it is the one at which this host reaches the member. A node whose address
    another one has taken is left out.
    """
    members = {each.id: (decimal_host(each.host), each.port) for each in membership.members}
    listed_members = {id: address for id, address in listed.items() if id in members}
    nodes: dict[NodeId, Address] = {}
    for id, address in (*listed_members.items(), *members.items(), *listed.items()):
        with suppress(ConfigurationError):
            nodes = checked_nodes({id: address} | nodes)
    return nodes
