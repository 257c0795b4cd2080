"""Nodes as separate processes. Each runs this module, and prints a `Report` ten times per second."""

import asyncio
import json
import pkgutil
import sys
import time

import msgspec

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.processes import Processes
from support.settling import agreed_leader
from support.waiting import HANG_S, eventually
from totora import Node, NodeStatus, Settings

REPORT_S = 0.1
TICK_S = 0.01
LONG_S = 10 * HANG_S
"""On a busy machine, a step with a million rows takes longer than `HANG_S`."""
LONG_CALLS = dict.fromkeys(("request_timeout_s", "command_timeout_s", "migration_timeout_s"), LONG_S)


class Report(msgspec.Struct):
    """pause_s: the most processor time that the process has used between two turns of its event loop since the last report.

    Unlike the elapsed time, that does not grow if the machine is busy.
    """

    status: NodeStatus
    pause_s: float


class Nodes(Processes):
    """long_timeouts: for tests that allow no election, because a busy machine can stall a node for the default timeout.

    default_elections: only the timeouts of calls are long then.
    """

    def __init__(self, folder, *, long_timeouts=False, default_elections=False):
        super().__init__(folder)
        self.addresses = free_addresses(3)
        self._settings = LONG_CALLS | ({} if default_elections else TIMEOUTS) if long_timeouts else {}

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
            setup = json.dumps([id, self.addresses, folder, name, self._settings])
            self.start(id, [sys.executable, "-m", __name__, setup])
        await eventually("the nodes start", lambda: all(map(self.status, ids)), LONG_S)

    async def leader(self):
        def agreed():
            return agreed_leader({id: self.status(id) for id in self.running}, self.running)

        return (await eventually("all nodes are linked and follow one leader", agreed)).id


async def serve(id, nodes, data_dir, program, settings):
    addresses = {int(peer): tuple(address) for peer, address in nodes.items()}
    objects = pkgutil.resolve_name(program)()
    async with Node(id, addresses, objects=objects, data_dir=data_dir, settings=Settings(**settings)) as node:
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
