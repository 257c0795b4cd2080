"""The public methods of the ready-made objects, with arguments, and a node that has them all."""

from contextlib import asynccontextmanager

from support.ports import free_addresses
from tests.machinery.nodes import QUICK
from totora import Client, Node, Replicated, command
from totora.etcd import Etcd, PutRequest
from totora.objects import Barriers, Counter, Dict, Locks, Queue, Set

COMMANDS = {
    "Counter.add": (1,),
    "DeadLetters.remove": (1,),
    "DeadLetters.requeue": (1,),
    "Dict.delete": ("a",),
    "Dict.put": ("a", "b"),
    "Dict.put_if": ("a", "b", 0),
    "Dict.swap": ("a", None, "b"),
    "Etcd.put": ("a", "b"),
    "Etcd.compact": (1,),
    "Etcd.delete": ("a",),
    "Etcd.delete_prefix": ("a",),
    "Etcd.grant": (600,),
    "Etcd.keep_alive": (1,),
    "Etcd.revoke": (1,),
    "Etcd.txn": ([], [PutRequest(b"a", b"b")]),
    "Held.release": (),
    "Lock.try_acquire": (),
    "Marker.newer": (),
    "Queue.put": ("a",),
    "Queue.try_take": (),
    "Set.add": ("a",),
    "Set.remove": ("a",),
    "Task.done": (),
    "Task.give_back": (),
    "Task.reject": (),
}
QUERIES = {
    "Counter.get": (),
    "DeadLetters.count": (),
    "Dict.get": ("a",),
    "Dict.revision": (),
    "Dict.size": (),
    "Dict.versioned": ("a",),
    "Election.leader": (),
    "Etcd.get": ("a",),
    "Lock.holders": (),
    "Queue.count": (),
    "Set.all": (),
    "Set.has": ("a",),
    "Set.size": (),
}
WAITING = {"Barriers.wait": ("a", 2), "Held.ended": (), "Lock.acquire": (), "Queue.take": ()}
ITERATORS = {"Dict.items", "Etcd.items", "Set.items", "Locks.items", "Queue.items"}
OTHERS = {
    *("Dict.watch", "Election.observe", "Etcd.listen", "Etcd.watch"),
    *("Held.check", "Held.end", "Held.lose", "Held.renewed"),
    *("Locks.election", "Locks.lock", "Locks.semaphore", "Marker.mark"),
    *(
        "Dict.mirror",
        "Mirror.copy",
        "Mirror.items",
        "Mirror.values",
        "Mirror.refresh",
        "Once.run",
        "Once.wait",
    ),
}


class Marker(Replicated):
    @command
    def mark(self) -> None: ...

    @command(since=2)
    def newer(self) -> None: ...


def all_objects():
    queue = Queue(str, ttl_s=600, deliveries_max=9)
    objects = Barriers(), Counter(), Dict(str), Etcd(), Locks(), Marker(), queue, Set(str)
    return {type(each).__name__: each for each in objects}


@asynccontextmanager
async def running(caller):
    nodes, local, remote = free_addresses(1), all_objects(), all_objects()
    async with (
        Node(1, nodes, objects=local.values(), settings=QUICK, data_dir=":memory:"),
        Client(nodes, objects=remote.values(), settings=QUICK),
    ):
        await local["Marker"].newer()
        yield local if caller == "node" else remote


async def method_of(objects, name):
    kind, method = name.split(".")
    queue = objects["Queue"]
    match kind:
        case "Lock" | "Election":
            owner = objects["Locks"].election("a", ttl_s=600)
        case "DeadLetters":
            owner = queue.dead_letters
        case "Task" | "Held":
            await queue.put("a")
            task = await queue.take()
            owner = task if kind == "Task" else task.held
        case _:
            owner = objects[kind]
    return getattr(owner, method)
