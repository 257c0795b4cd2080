"""Nodes with default settings as separate processes. Each runs this module, and prints a `Report` ten times per second."""

import asyncio
import json
import pkgutil
import sys
import time

import msgspec

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import eventually
from totora import Node, NodeStatus

REPORT_S = 0.1
TICK_S = 0.01


class Report(msgspec.Struct):
    """pause_s: the most processor time that the process has used between two turns of its event loop since the last report.

    Unlike the elapsed time, that does not grow if the machine is busy.
    """

    status: NodeStatus
    pause_s: float


class Nodes(Processes):
    def __init__(self, folder):
        super().__init__(folder)
        self.addresses = free_addresses(3)

    def reports(self, id):
        self.assert_running(id)
        return [msgspec.json.decode(line, type=Report) for line in self.lines(id)]

    def status(self, id):
        self.assert_running(id)
        lines = self.lines(id)
        return msgspec.json.decode(lines[-1], type=Report).status if lines else None

    async def start_nodes(self, program, *ids):
        """program: a function that returns the objects."""
        for id in ids:
            name, folder = f"{program.__module__}:{program.__name__}", str(self._folder / f"node-{id}")
            self.start(id, [sys.executable, "-m", __name__, json.dumps([id, self.addresses, folder, name])])
        await eventually("the nodes start", lambda: all(map(self.status, ids)))

    async def leader(self):
        def agreed():
            leaders = {self.status(id).leader for id in self.running}
            return len(leaders) == 1 and leaders <= self.running.keys() and leaders.pop()

        return await eventually("all nodes follow one leader", agreed)


async def serve(id, nodes, data_dir, program):
    addresses = {int(peer): tuple(address) for peer, address in nodes.items()}
    objects = pkgutil.resolve_name(program)()
    async with Node(id, addresses, objects=objects, data_dir=data_dir) as node:
        stopped, used_s = asyncio.ensure_future(node.stopped()), time.process_time()
        while not stopped.done():
            pause_s = 0.0
            for _ in range(round(REPORT_S / TICK_S)):
                await asyncio.sleep(TICK_S)
                before_s, used_s = used_s, time.process_time()
                pause_s = max(pause_s, used_s - before_s)
            sys.stdout.write(msgspec.json.encode(Report(node.status(), pause_s)).decode() + "\n")
            sys.stdout.flush()
    if cause := await stopped:
        raise cause


if __name__ == "__main__":
    asyncio.run(serve(*json.loads(sys.argv[1])))
