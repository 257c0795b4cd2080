"""Repeats the same events on real nodes, and prints what has grown in every round without a known limit.

    python -m tests.promises.growth log|memory|sqlite FOLDER [leak]

It needs a process of its own, because it counts all objects. `leak` adds a leak, which it must find.
"""

import asyncio
import gc
import logging
import sqlite3
import sys
import weakref
from collections import Counter, deque
from contextlib import closing, suppress
from functools import cache
from itertools import count
from pathlib import Path
from types import MemberDescriptorType, ModuleType

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.settling import make_leader
from support.waiting import HANG_S
from totora import Client, Node, RaftError, RaftNode, Settings, append_request
from totora.raft.links.client_buffers import ClientBuffers
from totora.sqlite import SqlDatabase

LIMITS = {
    "totora.raft.core.summary:SESSIONS_MAX": "totora.raft.core.summary.Session SessionTable._sessions",
    "totora.raft.core.log:TAIL_BYTES_MAX": "totora.raft.core.batch.Batch RaftLog._tail",
    "totora.raft.storage.recovery:TAIL_BYTES_MAX": "Recovered.tail",
    "totora.raft.storage.wal:RECENT_BYTES_MAX": "WriteAheadLog._recent",
    "totora.raft.node.health.measures:EVENTS_MAX": "totora.raft.node.health.measures.LoggedEvent",
    "totora.raft.node.health.delays:HISTORY_MAX": "totora.raft.node.health.delays.Second",
    "totora.raft.node.health.faults:REPEATS_NS": "RecentCount._rises",
    "totora.raft.client.routine:QUERIES_MAX": "RoutineQueries._answers",
    "totora.state.apply.calls:RESULTS_MAX": "KeptResults._batches",
    "totora.state.execution.usage:CLIENTS_MAX": "_Period.clients _Period.names",
    "totora.state.replica.evidence.reports:VIEWS_MAX": "Reports.views StateReport.views",
    "totora.sqlite.connections.leader.turns:ENDED_MAX": "totora.sqlite.connections.steps.Reply Turns._ended",
    "totora.sqlite.methods.holds:NAMED_MAX": "totora.sqlite.methods.holds.Hold Holds.named",
    # These have an item for each term in the log, so they shrink with it.
    "totora.raft.core.log:RaftLog.compact": "RaftLog._starts RaftLog._terms Recovered.runs Extent.runs",
    "resource:RLIMIT_NOFILE": "totora.raft.system.forking._kept",
}
"""The counts that may grow in so short a run, by the name of what limits them."""

ROUNDS_MAX = 5
NUMBERS = count()
SETTINGS = Settings(**TIMEOUTS)


class Last:
    value = ""

    def apply(self, value: str) -> None:
        if value.startswith("bad"):
            raise ValueError(value)
        self.value = value

    def query(self, _: str) -> str:
        return self.value

    def snapshot(self):
        return iter([self.value.encode()])

    def restore(self, parts):
        self.value = b"".join(parts).decode()


@cache
def slots_of(kind):
    return [
        name
        for base in kind.__mro__
        for name, each in vars(base).items()
        if type(each) is MemberDescriptorType
    ]


def census(folder):
    """Count descriptors, threads, files, objects by class, and the items in each container of totora."""
    for each in gc.get_objects():
        if type(each) is type(slots_of) and each.cache_info().maxsize is not None:
            each.cache_clear()  # A cache with a limit is no leak.
    gc.collect()
    found = Counter(
        descriptors=len([*Path("/proc/self/fd").iterdir()]),
        threads=len([*Path("/proc/self/task").iterdir()]),
        files=len([*folder.rglob("*")]),
    )
    for each in gc.get_objects():
        kind = type(each)
        # Containers are counted by their owners, which gives a leak its name.
        if kind in (Counter, dict, list, tuple, deque):
            continue
        # A connection of sqlite3 keeps dead references to up to 200 cursors. Any in totora's containers still count.
        if kind is weakref.ref and each() is None:
            continue
        found[f"{kind.__module__}.{kind.__qualname__}"] += 1
        name, module = (
            (each.__name__,) * 2 if kind is ModuleType else (kind.__qualname__, str(kind.__module__))
        )
        if module.startswith("totora"):
            fields = {slot: getattr(each, slot, None) for slot in slots_of(kind)} | dict(
                getattr(each, "__dict__", {})
            )
            for field, value in fields.items():
                if (
                    isinstance(value, dict | list | set | deque | bytearray)
                    and getattr(value, "maxlen", None) is None
                ):
                    found[f"{name}.{field}"] += len(value)
    return found


def options(kind, *, is_client=False):
    if kind == "log":
        return {"entry_type": str, "settings": SETTINGS}
    return {
        "machine": SqlDatabase() if kind == "sqlite" else Last if is_client else Last(),
        "settings": SETTINGS,
    }


def use_sql(database):
    with closing(database.connect(timeout=HANG_S)) as db:
        db.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, v)")
        db.execute(f"REPLACE INTO t VALUES (1, {next(NUMBERS)})")
        db.commit()
        db.execute(f"SELECT v AS a{next(NUMBERS)} FROM t")
        with suppress(sqlite3.IntegrityError):
            db.execute("INSERT INTO t VALUES (1, 1)")


async def use(kind, caller, given):
    """Make calls that succeed, fail, time out and are cancelled, and abandon iterators."""
    if kind == "sqlite":
        await asyncio.to_thread(use_sql, given["machine"])
        return
    calls = (
        [caller.propose, lambda _, **more: caller.read_index(**more)]
        if kind == "log"
        else [caller.apply, caller.query]
    )
    for call in calls:
        for value, timeout_s in ("good", HANG_S), ("bad", HANG_S), ("late", 1e-6):
            with suppress(RaftError, ValueError):
                await call(f"{value} {next(NUMBERS)}", timeout_s=timeout_s)
        task = asyncio.ensure_future(call("cancelled"))
        await asyncio.sleep(0)
        task.cancel()
    with suppress(TimeoutError):
        await asyncio.wait_for(anext(aiter(caller.watch())), 0.05)
    async for _ in caller.watch("oldest"):
        break


def use_channels(folder, address):
    requests, responses = RaftNode.start(1, {1: address}, entry_type=str, data_dir=folder / "channels")
    with requests:
        requests.send(append_request(["a"]))
        responses.recv()


async def find_growth(kind, folder):
    """Return the names of the counts without a limit that have risen in every round."""
    addresses = free_addresses(4)
    channel_address = addresses.pop(4)
    nodes, given = {}, {"client": options(kind, is_client=True)}

    async def start(id):
        given[id] = options(kind)
        nodes[id] = Node(id, addresses, data_dir=folder / str(id), **given[id])
        await nodes[id].start()

    async def run_round(client):
        await nodes[3].stop()
        await asyncio.sleep(1)  # The others dial in vain.
        await start(3)
        for leader in 2, 1:
            await make_leader(client, leader)
            await use(kind, client, given["client"])
            await use(kind, nodes[1], given[1])
            async with Client(addresses, **(own := options(kind, is_client=True))) as job:
                await use(kind, job, own)
                await job.statuses()
            for node in nodes.values() if kind != "log" else ():
                await node.snapshot()
        await asyncio.to_thread(use_channels, folder, channel_address)
        await asyncio.sleep(7)  # Timers expire, and the nodes compare their states.
        return census(folder)

    try:
        for id in addresses:
            await start(id)
        async with Client(addresses, **given["client"]) as client:
            counts = await run_round(client)
            growing = counts.keys() - " ".join(LIMITS.values()).split()
            for _ in range(1, ROUNDS_MAX):
                before, counts = counts, await run_round(client)
                if not (growing := {name for name in growing if counts[name] > before[name]}):
                    break
            return growing
    finally:
        for node in nodes.values():
            await node.stop()


if __name__ == "__main__":
    logging.disable()
    if sys.argv[3:] == ["leak"]:
        ClientBuffers.remove = lambda self, end: None
    sys.stdout.write("\n".join(sorted(asyncio.run(find_growth(sys.argv[1], Path(sys.argv[2]))))))
