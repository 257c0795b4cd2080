"""What a user of the library alone does. `test_standalone` runs these tests under the import hook."""

import asyncio
import json
import threading
from contextlib import AsyncExitStack, contextmanager
from functools import partial

import msgspec
import pytest
from click.testing import CliRunner

from support.ports import free_addresses
from support.waiting import HANG_S
from totora import Client, ConfigurationError, Node, Settings, check_upgrade
from totora.cli.commands import GROUPS
from totora.cli.commands import totora as commands
from totora.monitoring import Monitor
from totora.sim import Cluster, NondeterminismError, check_stored_machine
from totora.sqlite import SqliteMachine
from totora.types import format_address

SETTINGS = Settings(heartbeat_s=0.05, election_min_s=0.5, election_max_s=1.0, segment_bytes=1 << 16)


class Add(msgspec.Struct, array_like=True):
    """With a dot in the name, its encoding looks like a call of an object."""

    name: str


class InMemory:
    def __init__(self):
        self.names = []

    def apply(self, command: Add) -> None:
        self.names.append(command.name)

    def query(self, _: None) -> list[str]:
        return list(self.names)

    def snapshot(self):
        return iter([msgspec.json.encode(self.names)])

    def restore(self, parts):
        self.names = msgspec.json.decode(b"".join(parts))


class InSqlite(SqliteMachine):
    tables = "CREATE TABLE names (id INTEGER PRIMARY KEY, name TEXT)"

    def apply(self, command: Add) -> None:
        self.db.execute("INSERT INTO names (name) VALUES (?)", (command.name,))

    def query(self, _: None) -> list[str]:
        return [name for (name,) in self.db.execute("SELECT name FROM names ORDER BY id")]


each_kind = pytest.mark.parametrize("machine", [None, InMemory, InSqlite], ids=["log", "memory", "sqlite"])


def totora(*words):
    result = CliRunner().invoke(commands, list(map(str, words)), catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


class RealNodes:
    """Nodes and clients on an event loop in another thread, because the commands need the main thread."""

    def __init__(self, loop, machine):
        self.loop, self.machine, self.stack = loop, machine, AsyncExitStack()

    def wait(self, function, *arguments, **options):
        async def call():
            return await function(*arguments, **options)

        return asyncio.run_coroutine_threadsafe(call(), self.loop).result(HANG_S)

    def enter(self, context):
        return self.wait(self.stack.enter_async_context, context)

    def node(self, id, nodes, data, **options):
        machine = self.machine and self.machine()
        return self.enter(
            Node(id, nodes, entry_type=Add, machine=machine, data_dir=data, settings=SETTINGS, **options)
        )

    def client(self, nodes):
        return self.enter(Client(nodes, entry_type=Add, machine=self.machine))

    def add(self, caller, name):
        self.wait(caller.apply if self.machine else caller.propose, Add(name), timeout_s=HANG_S)

    def names(self, caller):
        async def read():
            if self.machine:
                return await caller.query(None, timeout_s=HANG_S)
            return [entry.value.name async for entry in caller.entries(timeout_s=HANG_S)]

        return self.wait(read)


@contextmanager
def real_nodes(machine):
    loop = asyncio.new_event_loop()
    thread, real = threading.Thread(target=loop.run_forever, daemon=True), RealNodes(loop, machine)
    thread.start()
    try:
        yield real
    finally:
        real.wait(real.stack.aclose)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@each_kind
def test_cluster_is_operated_backed_up_and_restored(machine, tmp_path):
    addresses, backup = free_addresses(4), tmp_path / "backup"
    founders = {id: addresses[id] for id in (1, 2, 3)}
    listed = ",".join(f"{id}={format_address(address)}" for id, address in founders.items())
    cluster = "--nodes", listed, "--timeout", HANG_S
    names = ["first", "second", "example.org"]

    with real_nodes(machine) as real:
        nodes = [real.node(id, founders, tmp_path / str(id)) for id in founders]
        client = real.client(founders)
        for name in names[:-1]:  # A node keeps two snapshots, and the log after the older one.
            real.add(client, name)
            if machine:
                totora("snapshot", *cluster)
        real.add(client, names[-1])
        assert real.names(client) == names
        assert json.loads(totora("log", "--json", *cluster).splitlines()[-1])["value"] == [names[-1]]
        assert "leader" in totora("status", *cluster)
        monitor = real.enter(Monitor(nodes[0]).listen(("127.0.0.1", 0)))
        totora("health", format_address(monitor), "--wait", HANG_S)

        new = real.node(4, addresses, tmp_path / "4", join=True)
        totora("members", "add", 4, format_address(addresses[4]), *cluster)
        assert real.names(new) == names
        totora("transfer", "--to", 1, *cluster)
        if machine:
            assert new.status().first_index > 1, "the new member has received a snapshot"
        if machine is InSqlite:  # A custom machine in memory has no checksums.
            totora("compare", *cluster)
            assert "node 2 has the state of node 1" in totora("repair", "--id", 2, "--from", 1, *cluster)
            assert real.names(nodes[1]) == names
        totora("backup", backup, *cluster)

    totora("verify", "--data", tmp_path / "1")
    assert names[-1] in totora("log", "--data", tmp_path / "3")
    totora("recover", "--data", tmp_path / "3", "--write")
    assert check_upgrade(backup, entry_type=Add, machine=machine and machine()).unchecked is None
    changed = msgspec.defstruct("Add", [("name", str), ("count", int, 1)], array_like=True)
    with pytest.raises(ConfigurationError, match="Declare version 2"):
        check_upgrade(backup, entry_type=changed, machine=machine and machine())

    totora("restore", backup, "--id", 1, "--data", tmp_path / "restored", "--write")
    with real_nodes(machine) as real:
        restored = real.node(1, {1: addresses[1]}, tmp_path / "restored")
        real.add(restored, "last")
        assert real.names(restored) == [*names, "last"]


@pytest.mark.parametrize(
    "name",
    [
        *GROUPS["Operate a cluster"],
        *GROUPS["Back up and recover"],
        *GROUPS["Release a new version"],
        *GROUPS["Replicate a log of text"],
        *("run", "certs", "export", "log", "check-trace", "check-history", "replay"),
    ],
)
def test_command_is_loaded(name):
    assert name in totora("--help")
    assert f"totora {name}" in totora(name, "--help")


@each_kind
def test_simulated_cluster(machine):
    with Cluster(3, seed=1, entry_type=Add, machine=machine) as cluster:
        cluster.start().chaos(3, work=partial(cluster.propose, Add("any")))
        cluster.propose(Add("last"))
        assert cluster.settle().values(1)[-1] == Add("last")


def test_simulator_finds_the_order_of_a_set():
    class Unordered(InMemory):
        def apply(self, command: Add) -> None:
            self.names = list({command.name, "other"})

    with Cluster(1, machine=Unordered) as cluster, pytest.raises(NondeterminismError):
        cluster.start().apply(Add("first"))


@pytest.mark.simulate(seeds=1, machine=InMemory, hash_seeds=False)
def test_pytest_plugin(cluster):
    cluster.apply(Add("first"))
    assert cluster.query(None) == ["first"]


def test_check_stored_machine():
    check_stored_machine(InSqlite, [Add("first")], [None])
