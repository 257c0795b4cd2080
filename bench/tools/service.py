"""Compare the time of a call through `Service` and through `Client`.

    python -m bench.service [--rounds 2000]

Three nodes run in separate processes, with data directories. Both callers are connected to the leader
and take turns. In a task, the `Client` runs on the task's own event loop, which is its fastest use.
The results are medians in microseconds.
"""

import asyncio
import json
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from bench.harness.cluster import running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from totora import Address, Client, NodeId, Service
from totora.objects import Dict, Locks
from totora.raft.system.loops import new_event_loop

__all__ = ["main"]

type Call = Callable[[Dict[bytes]], object]

IN_THREAD: Final[dict[str, Call]] = {
    "put in a thread": lambda values: values.put.wait("key", b"value"),
    "get in a thread": lambda values: values.get.wait("key"),
}
IN_TASK: Final[dict[str, Call]] = {
    "put in a task": lambda values: values.put("key", b"value"),
    "get in a task": lambda values: values.get("key"),
    "32 puts in a task": lambda values: asyncio.gather(*(values.put("key", b"value") for _ in range(32))),
}


async def compare(name: str, call: Call, callers: Sequence[Dict[bytes]], rounds: int) -> None:
    times: list[list[float]] = [[], []]
    for _ in range(rounds):
        for values, measured in zip(callers, times, strict=True):
            began = time.perf_counter()
            if isinstance(result := call(values), Awaitable):
                await result
            measured.append(time.perf_counter() - began)
    client_us, service_us = (statistics.median(each) * 1e6 for each in times)
    figures = {"client_us": round(client_us), "service_us": round(service_us)}
    ratio = round(service_us / client_us, 2)
    print(json.dumps({"bench": "service", "call": name} | figures | {"ratio": ratio}), flush=True)


async def measure(nodes: dict[NodeId, Address], rounds: int) -> None:
    callers = of_client, of_service = Dict(bytes), Dict(bytes)
    service = Service(of_service, Locks(), nodes=nodes)
    try:
        with Client(nodes, objects=[of_client, Locks()]):
            for name, call in IN_THREAD.items():
                await compare(name, call, callers, rounds)
        async with Client(nodes, objects=[of_client, Locks()]):
            for name, call in IN_TASK.items():
                await compare(name, call, callers, rounds)
    finally:
        service.close()


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=2_000)
    options = parser.parse_args(arguments)
    with scratch(options.folder) as folder, running(3, folder, objects=True) as cluster:
        leader = cluster.leader().id
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(measure({leader: cluster.nodes[leader]}, options.rounds))


if __name__ == "__main__":
    main()
