"""Nodes with small log segments as separate processes. Each runs this module, and prints its status."""

import asyncio
import json
import signal
import sys

import msgspec

from support.processes import Processes
from support.waiting import eventually
from totora import Node, NodeStatus, Settings
from totora.raft.system.loops import new_event_loop

REPORT_S = 0.1


class Cluster(Processes):
    def data_dir(self, id):
        return self._folder / f"node-{id}"

    def status(self, id):
        self.assert_running(id)
        lines = self.lines(id)
        return msgspec.json.decode(lines[-1], type=NodeStatus) if lines else None

    async def start_node(self, id, nodes, join=False):
        arguments = json.dumps([id, nodes, str(self.data_dir(id)), join])
        self.start(id, [sys.executable, "-m", __name__, arguments])
        await eventually(f"node {id} starts", lambda: self.status(id))

    async def caught_up(self, id):
        goal = max(status.commit_index for status in map(self.status, self.running))
        await eventually(f"node {id} catches up", lambda: self.status(id).commit_index >= goal)

    async def stop(self, last_index):
        """Stop all nodes as soon as they have stored this index."""

        def is_stored(id):
            status = self.status(id)
            return min(status.commit_index, status.durable_index) >= last_index

        await eventually("all nodes have all entries", lambda: all(map(is_stored, self.running)))
        assert not any(self.kill_all(signal.SIGTERM).values()), "every node stops cleanly"


async def serve(id, nodes, data_dir, join):
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    addresses = {int(peer): tuple(address) for peer, address in nodes.items()}
    settings = Settings(segment_bytes=1 << 20)
    async with Node(id, addresses, entry_type=str, data_dir=data_dir, join=join, settings=settings) as node:
        stopped = asyncio.ensure_future(node.stopped())
        while not stopping.is_set() and not stopped.done():
            sys.stdout.write(msgspec.json.encode(node.status()).decode() + "\n")
            sys.stdout.flush()
            await asyncio.sleep(REPORT_S)
    if cause := await stopped:
        raise cause


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(serve(*json.loads(sys.argv[1])))
