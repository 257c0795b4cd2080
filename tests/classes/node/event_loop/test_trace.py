"""Traces the event loops of a leader and a follower. The only code of the user there is that of calls which are proven short."""

import asyncio
import sys
import threading
from collections import defaultdict
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from support.ports import free_addresses
from support.settling import agreed_leader
from support.waiting import HANG_S, eventually_in_thread
from tests.classes.node.event_loop.loading import MODULE, load
from tests.classes.offline.shop import Running, saved
from tests.machinery.nodes import QUICK
from totora import Client, InvalidRequest, Node, NotYet, Unavailable
from totora.objects import Dict, Queue, Set

pytestmark = pytest.mark.slow

SOURCE = Path(__file__).with_name("program.py").read_text()
EDITED = SOURCE.replace("LIMIT = 1_000", "LIMIT = 2_000").replace("# ADDED", "added: Record | None = None")

WITHOUT_CODE = {"PlainDataclass", "PlainStruct", "PlainModel"}
SHORT = {*((record, "put") for record in WITHOUT_CODE), ("PlainModel", "get"), ("PlainModel", "count")}
"""The calls that must run on an event loop, so the trace is known to see it."""


class Trace:
    """short: by node, the calls of `SHORT` that its event loop ran. others: any other code, with the callers in totora."""

    def __init__(self, files):
        self._files = {*map(str, files), "<edited>"}
        self.short = defaultdict(set)
        self.others = defaultdict(set)

    def of_node(self, id):
        files = self._files

        def trace(frame, event, _):
            if frame.f_code.co_filename in files:
                self._note(id, frame)

        return trace

    def _note(self, id, frame):
        code = frame.f_code
        if "Shelf." in code.co_qualname:
            call = frame.f_locals["self"].__totora__.name, code.co_name
            if call[0] in WITHOUT_CODE:
                self.short[id].add(call)
                return
        callers = []
        while frame := frame.f_back:
            if frame.f_globals.get("__name__", "").startswith("totora."):
                callers.append(frame.f_code.co_qualname)
        self.others[" < ".join(callers[:12])].add(code.co_qualname)


@contextmanager
def traced(node, trace):
    """Run a node on an event loop of its own, which is traced from the start of the node to its end."""
    started = Future()

    async def serve():
        stop = asyncio.Event()
        sys.settrace(trace)
        async with node:
            started.set_result((asyncio.get_running_loop(), stop))
            await stop.wait()

    async def awaited(call):
        return await call()

    def run():
        try:
            asyncio.run(serve())
        except Exception as error:
            started.set_exception(error)

    thread = threading.Thread(target=run)
    thread.start()
    loop, stop = started.result(HANG_S)
    try:
        yield lambda call: asyncio.run_coroutine_threadsafe(awaited(call), loop).result(HANG_S)
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join(HANG_S)


class Cluster(ExitStack):
    def __init__(self, folder, trace):
        super().__init__()
        self._folder = folder
        self._trace = trace
        self._running = {}
        self._nodes = {}
        self.programs = {}
        self.addresses = free_addresses(2)

    def start(self, id, file):
        """Stop the node first if it runs."""
        if id in self._running:
            self._running[id].close()
        folder = self._folder / f"node-{id}"
        self.programs[id] = load(file)
        node = Node(id, self.addresses, objects=self.programs[id].objects, data_dir=folder, settings=QUICK)
        self._running[id] = self.enter_context(ExitStack())
        self._nodes[id] = node, self._running[id].enter_context(traced(node, self._trace.of_node(id)))

    def lead(self, id):
        nodes = {id: node for id, (node, _) in self._nodes.items()}
        eventually_in_thread(
            "a leader", lambda: agreed_leader({id: nodes[id].status() for id in nodes}, nodes)
        )
        node, run = self._nodes[id]
        run(lambda: node.transfer(id))

    def take_snapshots(self):
        for node, run in self._nodes.values():
            run(node.snapshot)

    def client(self, id, file):
        """The objects of a client that knows only this node."""
        program = load(file)
        self.enter_context(Client({id: self.addresses[id]}, objects=program.objects, settings=QUICK))
        return program


def write(program, number):
    for shelf in program.shelves.values():
        shelf.put.wait("a", number)
    for record, shelf in program.full_shelves.items():
        shelf.keep.wait(record(number=number))
        shelf.plan.wait(record(number=number))
    for shelf in program.full_shelves.values():
        eventually_in_thread(
            "the timer has run", lambda shelf=shelf: shelf.get.wait("timer").number == number
        )


def read(program):
    for record, shelf in program.full_shelves.items():
        assert shelf.count.wait(record(number=1)) == 2
        assert shelf.get.wait("a").number > 0
    for name in program.ERRORS:
        if "not yet" in name:
            wait_until_refused(program.desk.refuse, name)
        else:
            with pytest.raises(type(program.error_of(name))):
                program.desk.refuse.wait(name)


def wait_until_refused(query, *arguments):
    """A waiting query gets its refusal at its timeout. On a busy host, the node may miss a short one."""

    def is_refused():
        with pytest.raises((NotYet, Unavailable)) as raised:
            query.using(timeout_s=0.3).wait(*arguments)
        return raised.type is NotYet

    eventually_in_thread("the query is refused", is_refused)


def fail_and_wait(program):
    desk = program.desk
    for name in program.ERRORS:
        with pytest.raises(type(program.error_of(name))):
            desk.fail.wait(name)
        desk.fail_later.wait(name)
    for key in "record", "text", "prefix":
        desk.wait_for.wait(len(program.ERRORS), key)
        wait_until_refused(desk.wait_for, 1_000, key)


def call_on_node(cluster, id):
    """A caller in the process of a node gets results and errors that this node has decoded."""
    program = cluster.programs[id]
    sys.modules[MODULE] = program  # A node finds classes by their names.
    for record, shelf in program.full_shelves.items():
        if record is not program.Guarded:  # `isinstance` asks each result for its `__class__`.
            assert shelf.first.wait().number == 1
            assert shelf.first.using(key=f"{id} {record.__name__}").wait().number == 1
    assert program.desk.create.wait().number == 1
    for name in program.ERRORS:
        for fail in program.desk.fail, program.desk.fail.using(key=f"{id} {name}"):
            with pytest.raises(Exception) as raised:  # noqa: PT011
                fail.wait(name)
            assert raised.type.__name__ == type(program.error_of(name)).__name__


def use_ready_made_objects(program):
    program.desk.send.wait()
    program.jobs.put.wait(program.PostInit())
    for _ in range(2):
        with next(iter(program.jobs)) as task:
            assert task.value.number == 0
    program.values.put.wait("a", program.PostInit())
    program.members.add.wait(program.PostInit())


def put_with_other_types(id, address):
    """The node must find out whether its own types can read the values of such a client."""
    for hint in dict[str, Any], Any:
        values = Dict(hint, "values")
        jobs = Queue(hint, "jobs")
        members = Set(hint, "members")
        with Client({id: address}, objects=[values, jobs, members], settings=QUICK):
            values.put.wait("b", {"number": 0})
            jobs.put.wait({"number": 0})
            members.add.wait({"number": 0})
            for wrong in {"number": "one"}, {"unknown": 1}:
                with pytest.raises(InvalidRequest, match="cannot be stored"):
                    values.put.wait("b", wrong)


def read_values_on_node(cluster, id):
    """A caller in the process of a node gets the values of ready-made objects in each way."""
    program = cluster.programs[id]
    values = program.values
    jobs = program.jobs
    found = [values.get.wait("a"), values.versioned.wait("a").value, values.mirror()["a"]]
    found += (value for _, value in (*values.items(), *jobs.items()))
    found += (next(values.watch(revision=0)).value, *program.members.all.wait(), *program.members.items())
    with next(iter(jobs)) as task:
        found.append(task.value)
    task = jobs.try_take.wait()
    task.reject.wait()
    found += (letter.value for letter in jobs.dead_letters)
    assert all(each == program.PostInit() for each in found)


def export_and_import(id, address, file):
    host, port = address
    commands = Running(
        [], (f"--nodes={id}={host}:{port}", f"--objects={MODULE}:objects", f"--timeout={HANG_S}")
    )
    records = commands.records()
    edited = [each for each in records if each["object"] in ("PostInit", "Compared", "values")]
    for each in edited:
        each["value"]["number"] += 1
    commands.run("import", saved(file, edited))
    values = [each["value"] for each in commands.records()]
    assert all(each["value"] in values for each in edited)


def test_event_loops_run_only_code_that_is_proven_short(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, MODULE, None)  # The last program is removed at the end.
    first = tmp_path / "first.py"
    first.write_text(SOURCE)
    second = tmp_path / "second.py"
    second.write_text(EDITED)
    trace = Trace([first, second])

    with Cluster(tmp_path, trace) as cluster:
        cluster.start(1, first)
        cluster.start(2, first)
        cluster.lead(1)
        writer = cluster.client(1, first)
        write(writer, 1)
        read(writer)
        fail_and_wait(writer)
        use_ready_made_objects(writer)
        read(cluster.client(2, first))
        call_on_node(cluster, 1)
        call_on_node(cluster, 2)
        for id, address in cluster.addresses.items():
            put_with_other_types(id, address)
            read_values_on_node(cluster, id)
        for id, address in cluster.addresses.items():
            load(first)  # The command line takes the objects of the latest program.
            export_and_import(id, address, tmp_path / f"records-{id}.jsonl")
        cluster.take_snapshots()

        # The follower checks the rows of the former release. As a leader, it then changes the catalog.
        cluster.start(2, second)
        cluster.lead(1)
        write(writer, 2)
        cluster.lead(2)
        cluster.start(1, second)
        write(writer, 3)
        cluster.take_snapshots()

    assert not trace.others, "\n".join(f"{sorted(code)}\n    {where}" for where, code in trace.others.items())
    assert trace.short[1] >= SHORT
    assert trace.short[2] >= {call for call in SHORT if call[1] != "put"}
