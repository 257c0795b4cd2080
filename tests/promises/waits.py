"""The ways to wait, and `Trial`: a simulated cluster in which a caller waits in one of these ways."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from tests.machinery import probe
from tests.machinery.clients import link
from totora import (
    Client,
    Events,
    NotYet,
    RaftError,
    Service,
    Settings,
    SqliteMachine,
    Transactional,
    command,
    not_yet,
    query,
    wake,
)
from totora.etcd import Etcd
from totora.facade.service.client import ServiceClient
from totora.objects import Barriers, Dict, Locks, Queue
from totora.sim import Cluster
from totora.sim.world import SEGMENT_BYTES

TTL_S = 600


class Owner:
    def __init__(self) -> None:
        self.name = ""

    def apply(self, name: str) -> None:
        self.name = name

    def query(self, known: str) -> str:
        if self.name == known:
            raise NotYet("the owner is the same")
        return self.name


class Rows(SqliteMachine):
    tables = "CREATE TABLE names (name)"

    @command
    def add(self, name: str) -> None:
        self.db.execute("INSERT INTO names VALUES (?)", (name,))

    @query
    def first(self) -> str:
        for (name,) in self.db.execute("SELECT name FROM names"):
            return name
        raise NotYet("there is no row")


class Box(Transactional):
    name: str = ""
    names = Events(str)

    @command
    def add(self, name: str) -> None:
        self.name = name
        self.names.emit(name)
        wake(self, "name")

    @query
    def first(self) -> str:
        if not self.name:
            raise not_yet(self, "the box is empty", key="name")
        return self.name


class Way(NamedTuple):
    """A way to wait. Its functions get the replicated object, or the node or client if the state is an `Owner`.

    wait: also gets a timeout, which a stream ignores.
    change: ends the wait. If there is a `prepare`, it gets the result of that instead.
    """

    state: Callable
    wait: Callable
    change: Callable
    prepare: Callable | None = None
    is_stream: bool = False


def _stream(state, values, change):
    async def first(target, _):
        async for value in values(target):
            if value is not None:
                return value
        raise AssertionError("the stream has ended")

    return Way(state, first, change, is_stream=True)


def _method(state):
    return Way(state, lambda it, s: it.first.using(timeout_s=s)(), lambda it: it.add("bob"))


def _lock(lock, places=1):
    async def fill(locks):
        return [await lock(locks).acquire() for _ in range(places)]

    return Way(Locks, lambda it, s: lock(it).acquire(timeout_s=s), lambda held: held[0].release(), fill)


async def _next_leader(node, _):
    term = node.status().term
    async for leader in node.leaders():
        if leader.id is not None and leader.term > term:
            return


WAYS = {
    "apply": Way(Owner, lambda it, s: it.query("", timeout_s=s), lambda it: it.apply("bob")),
    "sqlite": _method(Rows),
    "class": _method(Box),
    "lock": _lock(lambda it: it.lock("x", ttl_s=TTL_S)),
    "semaphore": _lock(lambda it: it.semaphore("x", 2, ttl_s=TTL_S), 2),
    "election": _lock(lambda it: it.election("x", ttl_s=TTL_S)),
    "barrier": Way(
        Barriers,
        lambda it, s: it.wait("x", 10, timeout_s=s, ttl_s=TTL_S),
        lambda it: asyncio.gather(*(it.wait("x", 10) for _ in range(9))),
    ),
    "take": Way(lambda: Queue(str, "jobs"), lambda it, s: it.take(timeout_s=s), lambda it: it.put("bob")),
    "leaders": Way(Owner, _next_leader, lambda it: it.transfer(it.status().id), is_stream=True),
    "log": _stream(Owner, lambda it: it.watch(), lambda it: it.apply("bob")),
    "dict": _stream(lambda: Dict(str, "names"), lambda it: it.watch(), lambda it: it.put("x", "bob")),
    "observe": _stream(Locks, lambda it: it.election("x").observe(), lambda it: it.election("x").acquire()),
    "events": _stream(Box, lambda it: it.names.listen(after=0), lambda it: it.add("bob")),
    "etcd": _stream(Etcd, lambda it: it.watch(), lambda it: it.put("x", "bob")),
}


@dataclass
class Call:
    """A call in the simulator. Its `outcome` is "waits", "answer", "cancelled" or the name of an error."""

    began_s: float
    task: asyncio.Task | None = None
    outcome: str = "waits"
    ended_s: float = float("inf")


class Trial:
    """Three nodes, and a caller at the `entrance`: "leader", "follower", "client" or "service".

    other: the follower that makes the change. No client knows it, so it is never the node of the wait.
    """

    def __init__(self, way="apply", entrance="client", seed=1, **settings):
        self.way, self._entrance, self.client = WAYS[way], entrance, None
        self.cluster = Cluster(
            3, seed=seed, machine=self.way.state, settings=Settings(segment_bytes=SEGMENT_BYTES, **settings)
        )

    def __enter__(self):
        cluster, state = self.cluster, self.way.state
        self.leader = cluster.start().leader(within=120)
        cluster.advance(1)
        self.follower, self.other = sorted(cluster.others(self.leader))
        self._target, self._changer = (None if state is Owner else cluster.attach(state()) for _ in range(2))
        if self.way.prepare:
            self._changer = cluster.call(lambda _: self.way.prepare(self._changer), at=self.other)
        if self._entrance in ("client", "service"):
            self.connect(self.leader, self.follower)
        return self

    def __exit__(self, *error):
        self.cluster.__exit__(*error)

    def connect(self, *ids):
        """Let later waits use a new client of these nodes."""
        world, state = self.cluster.world, self.way.state()
        nodes, ports = {id: world.addresses[id] for id in ids}, world.client_ports(world.fork())
        if self._entrance == "service":
            # The simulator has no threads, so the service's client runs on the event loop of its callers.
            self._target = service = Service(machine=Owner, nodes=nodes, insecure_plaintext=True)
            self.client = ServiceClient(service.config, None, service._machine, Settings(), lambda: ports)
            service._machine_client = lambda: self.client
        else:
            program = {"machine": state} if isinstance(state, Owner | Rows) else {"objects": [state]}
            self.client = Client(nodes, ports=lambda: ports, **program)
            self._target = self.client if isinstance(state, Owner) else state
        self._start(lambda _: self.client.start(), None, None)
        self.cluster.advance(0.1)

    def _start(self, what, target, at):
        call, world = Call(self.cluster.now), self.cluster.world

        async def run(node=None):
            call.task = asyncio.current_task()
            try:
                await what(node if target is None else target)
                call.outcome = "answer"
            except RaftError as error:
                call.outcome = type(error).__name__
            except asyncio.CancelledError:
                call.outcome = "cancelled"
            call.ended_s = self.cluster.now

        if at is None:
            world.loop.call_soon(lambda: world.task(run()))
        else:
            self.cluster.spawn(run, at=at)
        return call

    def call(self, what):
        return self._start(what, self._target, None if self.client else self.node)

    def wait(self, timeout_s):
        return self.call(lambda target: self.way.wait(target, timeout_s))

    def change(self):
        self._start(self.way.change, self._changer, self.other)

    def cancel(self, calls):
        for call in calls:
            self.cluster.world.loop.call_soon(call.task.cancel)

    def expect_answer(self, call, within_s):
        self.cluster.expect(lambda: call.outcome != "waits", "the wait ends", within=within_s)
        assert call.outcome == "answer"

    def disconnect_client(self):
        world = self.cluster.world
        world.network.partition(["client"], [host.name for host in world.hosts.values()])
        return self.cluster

    @property
    def stream(self):
        return link(self.client)._connection.end

    @property
    def node(self):
        """The ID of the node at which the caller waits."""
        return self.stream.welcome.node_id if self.client else getattr(self, self._entrance)

    @property
    def pending(self):
        """The number of calls that the nodes and the client keep."""
        at_nodes = sum(probe.applier(self.cluster.host(id).running).calls.count for id in self.cluster.ids)
        return at_nodes + (len(link(self.client)._requests.queries.requests) if self.client else 0)
