"""Runs the shop on three nodes of a `SqliteMachine`. `totora run` of release 0.7.0 cannot do that."""

import json
import signal
import sys
from collections.abc import Sequence
from pkgutil import resolve_name
from typing import Any, Final

from bench.harness.cluster import python
from bench.systems.web.servers import Servers
from support.ports import HOST
from totora import Node

MACHINES: Final = {
    "apply": "sqlite_apply:Shop",
    "threads": "sqlite_apply:ThreadedShop",
    "methods": "sqlite_methods:Shop",
}


def machine_of(system: str) -> Any:
    return resolve_name(f"bench.systems.shop.{MACHINES[system]}")


def start_machines(system: str, servers: Servers, prefix: Sequence[str], peer_ports: Sequence[int]) -> None:
    """prefix: the words before the command of each node. peer_ports: those at which the nodes reach each other."""
    for id, port in enumerate(servers.ports, 1):
        data = str(servers.folder / str(id))
        setup = {"system": system, "id": id, "port": port, "peer_ports": peer_ports, "data": data}
        servers.start(id, *prefix, *python(setup, __name__))
    servers.wait_for("all nodes have a leader", lambda: all(map(servers.processes.lines, (1, 2, 3))))


def leader_of(servers: Servers) -> str:
    """Its ID and its own address."""
    id = int(servers.processes.lines(1)[0])
    return f"{id}={HOST}:{servers.ports[id - 1]}"


def main() -> None:
    setup = json.loads(sys.argv[1])
    node: Node[Any] = Node(
        setup["id"],
        {id: (HOST, port) for id, port in enumerate(setup["peer_ports"], 1)},
        bind=(HOST, setup["port"]),
        machine=machine_of(setup["system"])(),
        data_dir=setup["data"],
    )
    signal.signal(
        signal.SIGINT, signal.SIG_DFL
    )  # The data is removed afterwards, so no clean stop is needed.
    with node:
        print(next(leader.id for leader in node.leaders() if leader.id is not None), flush=True)
        signal.pause()


if __name__ == "__main__":
    main()
