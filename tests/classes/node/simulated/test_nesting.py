"""New values have at most 200 levels. Those work everywhere, and stored ones that are deeper stay usable."""

from dataclasses import dataclass
from typing import Any

import pytest
from pydantic import BaseModel

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.released.logs.stored_log import replays
from totora import CommandFailed, Context, Events, InvalidRequest, Node, Replicated, Settings, command, query
from totora.machines import Objects
from totora.objects import Dict, Queue, Set
from totora.schema.depth import DEPTH_MAX
from totora.schema.models import encode
from totora.sim import Cluster

pytestmark = pytest.mark.slow


@dataclass
class Link:
    next: "Link | None"


class Reply(BaseModel):
    next: "Reply | None"


def nested(depth, wrap=lambda inner: [inner]):
    value = None
    for _ in range(depth):
        value = wrap(value)
    return value


class Documents(Replicated):
    values: list[Any]
    links: list[Link]
    replies: list[Reply]
    changes = Events(Any)

    @command
    def put(self, value: Any) -> None:
        self.values.append(value)

    @command
    def link(self, link: Link) -> None:
        self.links.append(link)

    @command
    def reply(self, reply: Reply) -> None:
        self.replies.append(reply)

    @command
    def emit(self, depth: int) -> None:
        self.changes.emit(nested(depth))

    @command
    def put_later(self, depth: int) -> None:
        Context(self).after(30, self.put, nested(depth))

    @query
    def count(self, ignored: Any = None) -> int:
        return len(self.values) + len(self.links) + len(self.replies)


def unchecked(cluster, depth, key=None):
    """Append a call without the check of the caller, and return its outcome."""
    call = b"\x92" + encode("Documents.put") + b"\x91" * depth + b"\xc0"
    entry = call if key is None else encode(["(keys).once", key, b"fingerprint", call])

    async def send(node):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(node, "_encode", lambda _: entry)
            patch.setattr(node, "_check_depth", lambda _, encoded: None)
            pending = node.apply(Documents.put.messages["Documents.put"](None))
        try:
            return await pending
        except (InvalidRequest, CommandFailed) as error:
            return error

    return cluster.call(send, at=1)


@pytest.mark.parametrize(
    ("method", "wrap"),
    [
        ("put", lambda inner: [inner]),
        ("put", lambda inner: {"a": inner}),
        ("link", Link),
        ("reply", lambda inner: Reply(next=inner)),
    ],
)
def test_deepest_argument_survives_a_restart_and_deeper_ones_are_refused(method, wrap, tmp_path):
    """On a real node, because the simulator compares the `repr` of commands, which is too deep for pydantic."""
    nodes, documents, settings = free_addresses(1), Documents(), Settings(request_timeout_s=HANG_S)
    with Node(1, nodes, objects=[documents], data_dir=tmp_path, settings=settings) as node:
        call = getattr(documents, method)
        for each in (call, call.using(key="k")):
            for depth in (DEPTH_MAX + 1, 5_000):
                with pytest.raises(InvalidRequest):
                    each.wait(nested(depth, wrap))
            each.wait(nested(DEPTH_MAX, wrap))
        with pytest.raises(InvalidRequest, match="more than 200 levels"):
            documents.count.wait(nested(DEPTH_MAX + 1))
        node.wait(node.snapshot)
    with Node(1, nodes, objects=[documents := Documents()], data_dir=tmp_path, settings=settings):
        assert documents.count.wait(nested(DEPTH_MAX)) == 2


@pytest.mark.parametrize("method", ["emit", "put_later"])
def test_deeper_events_and_timers_are_refused(method):
    with Cluster(1, machine=Documents) as cluster:
        call = getattr(cluster.start().attach(Documents()), method)
        call.wait(DEPTH_MAX)
        with pytest.raises(InvalidRequest, match="more than 200 levels"):
            call.wait(DEPTH_MAX + 1)


@pytest.mark.parametrize("key", [None, "k"])
def test_nodes_refuse_what_a_caller_has_not_checked(key):
    with Cluster(1, machine=Documents) as cluster:
        documents = cluster.start().attach(Documents())
        assert documents.count.wait() == 0
        for depth in (DEPTH_MAX + 1, 50_000):
            assert "more than 200 levels" in str(unchecked(cluster, depth, key))
        unchecked(cluster, DEPTH_MAX, key)
        assert documents.count.wait() == 1


@replays("DEPTH_LIMIT")
def test_data_of_earlier_rules_has_no_limit(log):
    with Cluster(1, machine=Documents) as cluster:
        documents = cluster.attach(Documents())
        if log.is_recording:
            cluster.start()
            documents.emit.wait(DEPTH_MAX + 20)
            documents.put_later.wait(DEPTH_MAX + 20)
            unchecked(cluster, DEPTH_MAX + 20)
        log.load(cluster.world, "deep values")
        cluster.start().advance(40)
        assert documents.count.wait() == 2
        assert next(documents.changes.listen(0)).value == nested(DEPTH_MAX + 20)
        Objects([Documents()]).restore(cluster.machine(1).snapshot())
        with pytest.raises(InvalidRequest):
            documents.emit.wait(DEPTH_MAX + 20)


def test_new_values_of_ready_made_objects_have_the_limit():
    def program():
        return [Dict(Any, "dict"), Set(Any, "set"), Queue(Any, "queue"), Dict(bytes, "bytes")]

    with Cluster(1, machine=lambda: Objects(program())) as cluster:
        values, members, jobs, blobs = map(cluster.start().attach, program())
        deeper = nested(DEPTH_MAX + 1)
        for call, before, after in [
            (values.put, ["a"], []),
            (values.put_if, ["b"], [0]),
            (values.swap, ["c", None], []),
            (members.add, [], []),
            (jobs.put, [], []),
        ]:
            with pytest.raises(InvalidRequest, match="more than 200 levels"):
                call.wait(*before, deeper, *after)
            assert call.using(key=repr(call)).wait(*before, nested(DEPTH_MAX), *after)
        assert blobs.put.wait("a", encode(deeper)), "bytes are not decoded"
        values.machine.put.wait("stored", encode(deeper), 0)
        assert values.get.wait("stored") == deeper
        assert values.swap.wait("stored", deeper, 1)
