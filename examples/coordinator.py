"""Assigns shards to workers that hold leases, and serves them through FastAPI.

docs/guide/leases.md explains and starts it. It needs the packages fastapi and uvicorn.
"""

import asyncio
import logging
import os
import signal
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import chain
from typing import Annotated, Any

import msgspec
from fastapi import FastAPI, Header, Query, Request
from fastapi.responses import JSONResponse, StreamingResponse
from starlette.routing import Route

from totora import (
    LeaseLost,
    Node,
    NotAppended,
    NotYet,
    OutcomeUnknown,
    QueryFailed,
    RaftError,
    not_yet,
    wake,
)
from totora.machines import Buckets
from totora.monitoring import Monitor

SHARDS = range(4)
SHARDS_PER_WORKER = 2
LEASE_NS = 10 * 10**9
EVENTS_MAX = 1_000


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


class EventsAfter(msgspec.Struct, frozen=True, tag=True):
    """Waits for the events after a position. Without one, it describes every shard."""

    position: int | None


class Event(msgspec.Struct, frozen=True):
    """A shard has gone to this worker, or has become free."""

    shard: int
    worker: str | None


class Events(msgspec.Struct, frozen=True, tag=True):
    events: list[Event]
    position: int  # that of the last event


class UnknownPosition(Exception):
    """The position is too old, or is from before a restore."""


class State(msgspec.Struct, omit_defaults=True):
    owners: dict[int, str] = {}  # the worker of each shard
    events: list[Event] = []  # the latest ones
    position: int = 0  # that of the last event


Command = Renew | Assign
Question = ShardsOf | NextVacancy | EventsAfter
Answer = list[int] | Vacancy | Events


class Coordinator:
    def __init__(self) -> None:
        self.state = State()
        self.ends_ns: Buckets[int] = Buckets()  # when the lease of each worker ends
        self.age_ns = 0  # A snapshot can omit it, because `pass_time` follows `restore`.

    def apply(self, command: Command) -> list[int]:
        worker = command.worker
        match command:
            case Renew():
                self.ends_ns[worker] = self.age_ns + LEASE_NS
            case Assign(shard):
                if shard not in self.state.owners and self.has_room(worker):
                    self.state.owners[shard] = worker
                    self.publish(Event(shard, worker))
                    wake(self, worker)
        return self.shards_of(worker)

    def pass_time(self, age_ns: int) -> None:
        self.age_ns = age_ns
        for worker, end_ns in list(self.ends_ns.items()):
            if end_ns <= age_ns:
                self.remove(worker)

    def next_deadline(self) -> int | None:
        return min(self.ends_ns.values(), default=None)

    def remove(self, worker: str) -> None:
        self.ends_ns.pop(worker, None)
        for shard in self.shards_of(worker):
            del self.state.owners[shard]
            self.publish(Event(shard, None))
        wake(self, worker)

    def has_room(self, worker: str) -> bool:
        capacity = SHARDS_PER_WORKER
        return worker in self.ends_ns and len(self.shards_of(worker)) < capacity

    def shards_of(self, worker: str) -> list[int]:
        return [shard for shard in SHARDS if self.state.owners.get(shard) == worker]

    def query(self, query: Question) -> Answer:
        match query:
            case ShardsOf(worker, known):
                if (shards := self.shards_of(worker)) == known:
                    raise not_yet(self, "nothing has changed", key=worker)
                return shards
            case NextVacancy():
                free = [shard for shard in SHARDS if shard not in self.state.owners]
                if free and (workers := list(filter(self.has_room, self.ends_ns))):
                    return Vacancy(free[0], min(workers))
                raise NotYet("there is nothing to assign")
            case EventsAfter(position):
                return self.events_after(position)

    def publish(self, event: Event) -> None:
        self.state.position += 1
        self.state.events.append(event)
        del self.state.events[:-EVENTS_MAX]
        wake(self, Event)  # Any hashable value can be a key.

    def events_after(self, position: int | None) -> Events:
        state = self.state
        if position is None:
            present = [Event(shard, state.owners.get(shard)) for shard in SHARDS]
            return Events(present, state.position)
        missed = state.position - position
        if not 0 <= missed <= len(state.events):
            raise UnknownPosition(position)
        if missed == 0:
            raise not_yet(self, "there is no new event", key=Event)
        return Events(state.events[-missed:], state.position)

    def skip_numbers(self, next_number: int) -> None:
        self.state.position = max(self.state.position, next_number)
        self.state.events.clear()

    def snapshot(self) -> Iterator[bytes]:
        encode = msgspec.json.encode
        return chain([encode(self.state)], map(encode, self.ends_ns.frozen()))

    def restore(self, parts: Iterator[bytes]) -> None:
        self.state = msgspec.json.decode(next(parts), type=State)
        self.ends_ns = Buckets()
        for part in parts:
            self.ends_ns.update(msgspec.json.decode(part, type=dict[str, int]))


Member = Node[Command, list[int], Question, Answer]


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


async def stream_events(node: Member, position: int | None) -> AsyncIterator[str]:
    while True:
        try:
            found = await node.query(EventsAfter(position))
        except NotYet:
            yield ": no change\n\n"
        except RaftError as error:
            cause = error.error if isinstance(error, QueryFailed) else error
            yield f"event: failed\ndata: {type(cause).__name__}\n\n"
            return
        else:
            assert isinstance(found, Events)
            position = found.position
            data = msgspec.json.encode(found.events).decode()
            yield f"id: {position}\ndata: {data}\n\n"


def end_server(task: asyncio.Task[Any]) -> None:
    if not task.cancelled():
        logging.getLogger(__name__).error("ending the server", exc_info=task.exception())
        signal.raise_signal(signal.SIGTERM)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    id, nodes = int(os.environ["TOTORA_ID"]), os.environ["TOTORA_NODES"]
    directory, join = f"data/coordinator/{id}", "JOIN" in os.environ
    node = Node(id, nodes, machine=Coordinator(), data_dir=directory, join=join)
    async with node:
        app.state.node = node
        app.router.routes.append(Route("/readyz", Monitor(node)))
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
async def shards(worker: str, known: Annotated[tuple[int, ...], Query()] = ()) -> Any:
    node: Member = app.state.node
    try:
        return await node.query(ShardsOf(worker, sorted(known)))
    except NotYet:
        return sorted(known)


@app.get("/events")
async def events(last_event_id: Annotated[int | None, Header()] = None) -> Any:
    stream = stream_events(app.state.node, last_event_id)
    return StreamingResponse(stream, media_type="text/event-stream")


@app.exception_handler(RaftError)
async def unavailable(request: Request, error: RaftError) -> JSONResponse:
    return JSONResponse({"error": type(error).__name__}, 503)
