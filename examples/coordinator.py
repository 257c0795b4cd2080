"""Assigns shards to workers that hold leases, and streams the changes through FastAPI.

docs/guide/leases.md explains and starts it. It needs the packages fastapi and uvicorn.
"""

import asyncio
import logging
import os
import signal
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import msgspec
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse, StreamingResponse

from totora import LeaseLost, Node, NotAppended, NotYet, OutcomeUnknown, RaftError, not_yet, wake

SHARDS = range(4)
SHARDS_PER_WORKER = 2
LEASE_NS = 10 * 10**9


class Renew(msgspec.Struct, frozen=True, tag=True):
    worker: str


class Assign(msgspec.Struct, frozen=True, tag=True):
    shard: int
    worker: str


class ShardsOf(msgspec.Struct, frozen=True, tag=True):
    """Waits until the shards of a worker differ from the known ones."""

    worker: str
    known: list[int] | None = None


class NextVacancy(msgspec.Struct, frozen=True, tag=True):
    """Waits until a shard is free, and a worker has room for it."""


class Vacancy(msgspec.Struct, frozen=True, tag=True):
    shard: int
    worker: str


class State(msgspec.Struct, omit_defaults=True):
    ends_ns: dict[str, int]  # when the lease of each worker ends
    owners: dict[int, str]  # the worker of each shard


class Coordinator:
    def __init__(self) -> None:
        self.state = State({}, {})
        self.age_ns = 0  # A snapshot can omit it, because `pass_time` follows `restore`.

    def apply(self, command: Renew | Assign) -> list[int]:
        match command:
            case Renew(worker):
                self.state.ends_ns[worker] = self.age_ns + LEASE_NS
            case Assign(shard, worker):
                self.assign(shard, worker)
        return self.shards_of(command.worker)

    def pass_time(self, age_ns: int) -> None:
        self.age_ns = age_ns
        for worker, end_ns in list(self.state.ends_ns.items()):
            if end_ns <= age_ns:
                self.remove(worker)

    def next_deadline(self) -> int | None:
        return min(self.state.ends_ns.values(), default=None)

    def remove(self, worker: str) -> None:
        self.state.ends_ns.pop(worker, None)
        for shard in self.shards_of(worker):
            del self.state.owners[shard]
        wake(self, worker)

    def assign(self, shard: int, worker: str) -> None:
        if shard not in self.state.owners and worker in self.workers_with_room():
            self.state.owners[shard] = worker
            wake(self, worker)

    def query(self, query: ShardsOf | NextVacancy) -> list[int] | Vacancy:
        if isinstance(query, ShardsOf):
            shards = self.shards_of(query.worker)
            if shards == query.known:
                raise not_yet(self, "nothing has changed", key=query.worker)
            return shards
        free = [shard for shard in SHARDS if shard not in self.state.owners]
        if free and (workers := self.workers_with_room()):
            return Vacancy(free[0], workers[0])
        raise NotYet("there is nothing to assign")

    def shards_of(self, worker: str) -> list[int]:
        return [shard for shard in SHARDS if self.state.owners.get(shard) == worker]

    def workers_with_room(self) -> list[str]:
        counts = Counter(self.state.owners.values())
        return [each for each in self.state.ends_ns if counts[each] < SHARDS_PER_WORKER]

    def snapshot(self) -> Iterator[bytes]:
        return iter([msgspec.json.encode(self.state)])

    def restore(self, parts: Iterator[bytes]) -> None:
        self.state = msgspec.json.decode(b"".join(parts), type=State)


Member = Node[Renew | Assign, list[int], ShardsOf | NextVacancy, list[int] | Vacancy]


async def assign_shards(node: Member) -> None:
    while True:
        with suppress(LeaseLost):
            async with node.leading() as lead:
                while True:
                    try:
                        found = await node.query(NextVacancy())
                        assert isinstance(found, Vacancy)
                        await lead.apply(Assign(found.shard, found.worker))
                    except NotYet, NotAppended, OutcomeUnknown:
                        await asyncio.sleep(0.1)


async def changes(node: Member, worker: str) -> AsyncIterator[str]:
    known = None
    while True:
        try:
            shards = await node.query(ShardsOf(worker, known))
        except NotYet:
            yield ": no change\n\n"
        except RaftError as error:
            yield f"event: failed\ndata: {type(error).__name__}\n\n"
            return
        else:
            assert isinstance(shards, list)
            known = shards
            yield f"data: {shards}\n\n"


def end_server(task: asyncio.Task[Any]) -> None:
    if not task.cancelled():
        logging.getLogger(__name__).error("ending the server", exc_info=task.exception())
        signal.raise_signal(signal.SIGTERM)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    id, nodes = int(os.environ["TOTORA_ID"]), os.environ["TOTORA_NODES"]
    directory = f"data/coordinator/{id}"
    async with Node(id, nodes, machine=Coordinator(), data_dir=directory) as node:
        app.state.node = node
        job = asyncio.create_task(assign_shards(node))
        stopped = asyncio.create_task(node.stopped())
        job.add_done_callback(end_server)
        stopped.add_done_callback(end_server)
        yield
        job.cancel()
        stopped.cancel()


app = FastAPI(lifespan=lifespan)


@app.put("/workers/{worker}")
async def renew(worker: str) -> list[int]:
    node: Member = app.state.node
    return await node.apply(Renew(worker))


@app.get("/workers/{worker}/shards")
async def stream(worker: str) -> StreamingResponse:
    events = changes(app.state.node, worker)
    return StreamingResponse(events, media_type="text/event-stream")


@app.exception_handler(RaftError)
async def unavailable(request: Request, error: RaftError) -> JSONResponse:
    return JSONResponse({"error": type(error).__name__}, 503)
