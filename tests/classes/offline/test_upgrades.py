"""An import into a cluster whose release is not final."""

from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.classes.offline.shop import Running, saved
from tests.cli.in_process import invoke
from totora import Client, Node, Settings, Table, Transactional, command, evolved
from totora.objects import Dict

pytestmark = pytest.mark.slow


@dataclass
class First:
    cents: int


@evolved(added={"note": 2})
@dataclass
class Second:
    cents: int
    note: str = ""


def program(kind):
    class Ledger(Transactional):
        accounts: Table[str, kind]

        @command
        def put(self, name: str, cents: int) -> None:
            self.accounts[name] = kind(cents)

    return [Ledger()]


def first():
    return program(First)


def second():
    return program(Second)


@evolved(removed={"note": 2})
@dataclass
class Shorter:
    cents: int


@dataclass
class Longer:
    cents: int
    note: str = ""


def longer_values():
    return [Dict(Longer, "values")]


def shorter_values():
    return [Dict(Shorter, "values")]


@pytest.fixture(autouse=True)
def long_status_timeout(monkeypatch):
    """An import would take a member that answers late for one that does not run."""
    monkeypatch.setitem(Client.statuses.__kwdefaults__, "timeout_s", HANG_S)


def started(stack, nodes, folder, *programs):
    """Nodes with these programs, under a hold. The commands use the first one."""
    settings, made = Settings(request_timeout_s=HANG_S, hold=True), [make() for make in programs]
    for id, objects in zip(nodes, made, strict=True):
        stack.enter_context(Node(id, nodes, objects=objects, data_dir=folder / str(id), settings=settings))
    listed = ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())
    words = f"--nodes={listed}", f"--objects={__name__}:{programs[0].__name__}", f"--timeout={HANG_S}"
    return Running(made[0], words)


def test_the_previous_release_reads_what_was_imported_under_a_hold(tmp_path):
    nodes, file = free_addresses(1), tmp_path / "records.jsonl"
    with ExitStack() as stack:
        cluster = started(stack, nodes, tmp_path, first)
        cluster.objects[0].put.wait("ann", 5)
        (ann,) = cluster.records()
    with ExitStack() as stack:
        cluster = started(stack, nodes, tmp_path, second)
        saved(file, [ann | {"value": {"cents": 7, "note": "late"}}])
        assert "line 1: " in cluster.run("import", file, code=1).stderr
        cluster.run("import", saved(file, [ann | {"value": {"cents": 7, "note": ""}}]))
    with ExitStack() as stack:
        assert [each["value"] for each in started(stack, nodes, tmp_path, first).records()] == [{"cents": 7}]


def test_an_import_waits_until_all_members_run_one_version(tmp_path):
    nodes = free_addresses(2)
    with ExitStack() as stack:
        started(stack, nodes, tmp_path, first, first).objects[0].put.wait("ann", 5)
    with ExitStack() as stack:
        cluster = started(stack, nodes, tmp_path, first, second)
        cluster.objects[0].put.wait("ann", 6)
        line = {"object": "Ledger", "attribute": "accounts", "key": "bob", "value": {"cents": 1}}
        file = saved(tmp_path / "records.jsonl", [line])

        def refusal():
            found = invoke("import", str(file), *cluster.words).stderr
            return None if "other types" in found else found  # The client has reached the other node.

        assert "the members run the versions 1 and 2" in eventually_in_thread("a refusal", refusal)


def test_an_import_under_a_hold_keeps_a_removed_field_of_a_dict(tmp_path):
    nodes = free_addresses(1)
    with ExitStack() as stack:
        started(stack, nodes, tmp_path, longer_values).objects[0].put.wait("ann", Longer(5, "late"))
    with ExitStack() as stack:
        cluster = started(stack, nodes, tmp_path, shorter_values)
        file = saved(tmp_path / "records.jsonl", [cluster.records()[0] | {"value": {"cents": 7}}])
        assert "a field was removed" in cluster.run("import", file, code=1).stderr


def with_rates():
    """The next release of `first`. A new attribute needs no new version."""

    class Ledger(Transactional):
        accounts: Table[str, First]
        rates: Table[str, int]

        @command
        def put(self, name: str, cents: int) -> None:
            self.accounts[name] = First(cents)

    return [Ledger()]


BOB = {"object": "Ledger", "attribute": "accounts", "key": "bob", "value": {"cents": 1}}
RATE = {"object": "Ledger", "attribute": "rates", "key": "euro", "value": 2}


@pytest.mark.parametrize(
    ("third", "refusal"),
    [(first, "the members have different attributes"), (None, "node 3 does not answer"), (with_rates, None)],
)
@pytest.mark.usefixtures("founded_by_a_majority")
def test_an_import_into_an_unused_attribute_needs_it_on_all_members(tmp_path, third, refusal):
    nodes, settings = free_addresses(3), Settings(request_timeout_s=HANG_S)
    with ExitStack() as stack:
        for id in 1, 2:
            stack.enter_context(
                Node(id, nodes, objects=(objects := with_rates()), settings=settings, data_dir=":memory:")
            )
        objects[0].put.wait("ann", 5)  # The first write would wait while a member has other types.
        with ExitStack() as last:
            node = last.enter_context(
                Node(3, nodes, objects=(third or first)(), settings=settings, data_dir=":memory:")
            )
            eventually_in_thread("the entry on node 3", lambda: node.status().applied_index > 1)
            if third is not None:
                stack.enter_context(last.pop_all())
        listed = ",".join(f"{id}={nodes[id][0]}:{nodes[id][1]}" for id in (1, 2))
        words = f"--nodes={listed}", f"--objects={__name__}:with_rates", f"--timeout={HANG_S}"
        cluster, file = Running(objects, words), saved(tmp_path / "records.jsonl", [BOB, RATE])

        def outcome():
            result = invoke("import", str(file), *words)
            return (
                None if "has no Ledger.rates" in result.stderr else result
            )  # The client has reached node 3.

        result = eventually_in_thread("an outcome", outcome)
        assert result.exit_code == bool(refusal), result.output
        if refusal:
            assert refusal in result.stderr
            assert "nothing was written" in result.stderr
            cluster.run("import", saved(file, [BOB]))
