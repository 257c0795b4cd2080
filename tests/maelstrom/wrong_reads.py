"""Totora's node with a fault: it answers reads from what it has applied, and asks no leader. For tests of the harness."""

import sys
from collections.abc import Callable
from typing import Any

from tests.machinery import probe
from tests.maelstrom.node import main
from totora.facade.node import Node
from totora.raft.session.requests import Ok, Result
from totora.sim.workloads.key_value import Get


def ask(self: Node[Any, Any, Any, Any], query: Get, respond: Callable[[Result[Any]], None]) -> None:
    respond(Ok(probe.applier(self).local.machine.query(query)))


if __name__ == "__main__":
    Node.submit_query = ask  # type: ignore[method-assign,assignment]
    sys.exit(main())
