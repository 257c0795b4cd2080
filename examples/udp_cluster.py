"""Three nodes that replicate a log over UDP, each in a process of its own. The leader appends two ticks per second.

    python -m examples.udp_cluster data/udp

Kill the process that prints the ticks, and another one continues with a higher token. Ctrl-C stops all of them.
"""

import argparse
import multiprocessing
import os
import sys
import threading
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path

import msgspec

from totora import (
    Address,
    Err,
    LeaseLost,
    NodeStopped,
    Ok,
    RaftNode,
    Requests,
    Responses,
    Settings,
    append_request,
)

TICK_S = 0.5


class Tick(msgspec.Struct, frozen=True):
    """A former leader can still append. So whoever acts on the log skips ticks with a lower token than an earlier one."""

    node: int
    token: int


def append_ticks(id: int, requests: Requests[Tick], responses: Responses[Tick]) -> None:
    """Wait until this node leads, and append until that ends. Raises LeaseLost then."""
    with requests.leading() as lead:
        while not lead.lost.wait(TICK_S):
            requests.send(append_request([Tick(id, lead.token)]))
            match responses.recv():
                case Ok(entries):
                    print(
                        f"tick index={entries[0].index} node={id} token={lead.token} pid={os.getpid()}",
                        flush=True,
                    )
                case Err(error):
                    print(f"node {id} got no confirmation: {error}", flush=True)


def stop_with_parent(requests: Requests[Tick], parent: Connection) -> None:
    parent.poll(timeout=None)  # Returns when the parent has closed its end of the pipe, or was killed.
    requests.close()


def run_node(id: int, nodes: dict[int, Address], folder: Path, parent: Connection) -> None:
    settings = Settings(transport="udp")
    requests, responses = RaftNode.start(
        id, nodes, entry_type=Tick, data_dir=folder / str(id), settings=settings
    )
    threading.Thread(target=stop_with_parent, args=(requests, parent), daemon=True).start()
    with requests, suppress(NodeStopped, KeyboardInterrupt):
        while True:
            with suppress(LeaseLost):
                append_ticks(id, requests, responses)
    for _ in responses:  # This waits until the node has stopped, and raises the error that has stopped it.
        pass


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="where the nodes keep their logs")
    parser.add_argument("--ports", type=int, nargs=3, default=[7001, 7002, 7003])
    options = parser.parse_args()
    nodes = {id: ("127.0.0.1", port) for id, port in enumerate(options.ports, 1)}
    context = multiprocessing.get_context("spawn")
    their_end, our_end = context.Pipe(duplex=False)
    processes = [
        context.Process(target=run_node, args=(id, nodes, options.folder, their_end)) for id in nodes
    ]
    for process in processes:
        process.start()
    with our_end, suppress(KeyboardInterrupt):
        for process in processes:
            process.join()
        if any(process.exitcode for process in processes):
            sys.exit("all nodes have ended")


if __name__ == "__main__":
    main()
