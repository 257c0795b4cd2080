"""A node with the table in a `SqliteMachine`, or a client that sends the load. `RowsCluster` starts these processes."""

import asyncio
import json
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.harness.cluster import Answer, Cluster, Worker, python
from bench.harness.usage import io_bytes, peak_mib
from bench.systems.sqlite.elections import ElectionLog, long_durations
from bench.systems.sqlite.table import BATCH_PUTS, BATCHES_IN_FLIGHT, PUT, TABLE
from totora import Client, Node, Settings, SqliteMachine
from totora.raft.system.loops import new_event_loop

TIMEOUT_S: Final = 600.0
ELECTION_LOG: Final = ElectionLog()

type Command = dict[str, Any]


class Put(msgspec.Struct, frozen=True, array_like=True):
    key: int
    value: bytes


class Rows(SqliteMachine):
    tables = TABLE

    def apply(self, put: Put) -> None:
        self.db.execute(PUT, (put.key, put.value))

    def query(self, key: int) -> bytes | None:
        row = self.db.execute("SELECT value FROM rows WHERE key = ?", (key,)).fetchone()
        return None if row is None else bytes(row[0])


class EditedRows(Rows):
    """The next release. It has other code with the same effect."""

    def apply(self, put: Put) -> None:
        self.db.execute(PUT, [put.key, put.value])


class RowsCluster(Cluster):
    """Nodes with `Rows`. Its clients are connected to all nodes."""

    def start(self, id: int, *, join: bool = False, is_edited: bool = False) -> Worker:
        setup = {
            "id": id,
            "join": join,
            "is_edited": is_edited,
            "nodes": self.nodes,
            "settings": self.settings,
        }
        command = python({**setup, "data_dir": f"{self.folder}/node{id}"}, __name__)
        self.workers[id] = Worker(self.processes, id, command)
        return self.workers[id]

    def client(self, id: int = 0) -> Worker:
        worker = Worker(self.processes, -1, python({"id": 0, "nodes": self.nodes}, __name__))
        worker.answer()
        return worker


# -- commands of the client


async def _send(client: Any, batches: Iterator[list[Put]]) -> Answer:
    puts = 0

    async def send_batches() -> None:
        nonlocal puts
        for batch in batches:
            await asyncio.gather(*map(client.apply, batch))
            puts += len(batch)

    await asyncio.gather(*(send_batches() for _ in range(BATCHES_IN_FLIGHT)))
    return {"puts": puts}


async def _load(client: Any, command: Command) -> Answer:
    """Put values at random keys for `seconds`."""
    end_s = time.monotonic() + command["seconds"]
    value = os.urandom(command["value_bytes"])

    def batches() -> Iterator[list[Put]]:
        while time.monotonic() < end_s:
            yield [Put(key, value) for key in random.choices(range(command["keys"]), k=BATCH_PUTS)]

    return await _send(client, batches())


async def _fill(client: Any, command: Command) -> Answer:
    """Put a value at each key. They are random, so that snapshots cannot compress them."""
    keys = range(command["keys"])
    batches = (
        [Put(key, random.randbytes(command["value_bytes"])) for key in keys[first : first + BATCH_PUTS]]
        for first in keys[::BATCH_PUTS]
    )
    return await _send(client, batches)


async def _compare(client: Any, _: Command) -> Answer:
    return {"difference": await client.compare(timeout_s=TIMEOUT_S)}


# -- commands of a node


async def _get(api: Any, command: Command) -> Answer:
    value = await api.query(command["key"])
    return {"value_bytes": len(value or b"")}


async def _status(node: Any, _: Command) -> Answer:
    status: Answer = msgspec.to_builtins(node.status())
    return status


async def _explain_elections(node: Any, _: Command) -> Answer:
    return {"events": list(ELECTION_LOG.lines), "durations": list(long_durations(node))}


async def _snapshot(node: Any, _: Command) -> Answer:
    await node.snapshot()
    return {}


async def _add_member(node: Any, command: Command) -> Answer:
    await node.members.add(command["member"], tuple(command["address"]), timeout_s=TIMEOUT_S)
    return {}


async def _stop(node: Any, _: Command) -> Answer:
    """Returns what the stop has cost."""
    before_bytes = io_bytes(os.getpid()).written
    await node.stop()
    after_bytes = io_bytes(os.getpid()).written
    return {"written_bytes": after_bytes - before_bytes, "peak_mib": peak_mib([os.getpid()])}


COMMANDS: Final[dict[str, Callable[[Any, Command], Awaitable[Answer]]]] = {
    "load": _load,
    "fill": _fill,
    "compare": _compare,
    "get": _get,
    "status": _status,
    "explain_elections": _explain_elections,
    "snapshot": _snapshot,
    "add_member": _add_member,
    "stop": _stop,
}


def _api_of(setup: Command) -> Any:
    nodes = {int(id): (host, port) for id, (host, port) in setup["nodes"].items()}
    settings = Settings(request_timeout_s=TIMEOUT_S, **setup.get("settings", {}))
    if not setup["id"]:
        return Client(nodes, machine=Rows, settings=settings)
    data_dir = Path(setup["data_dir"])
    machine = EditedRows() if setup["is_edited"] else Rows()
    return Node(setup["id"], nodes, machine=machine, data_dir=data_dir, join=setup["join"], settings=settings)


async def _serve(setup: Command) -> None:
    async with _api_of(setup) as api:
        print(json.dumps({"started": os.getpid()}), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            command = json.loads(line)
            print(json.dumps(await COMMANDS[command["do"]](api, command)), flush=True)


if __name__ == "__main__":
    ELECTION_LOG.listen()
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(_serve(json.loads(sys.argv[1])))
