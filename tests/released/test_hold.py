"""Tests that a hold works under a leader of 3016b68, and writes nothing that this release cannot read."""

import json
from contextlib import ExitStack

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.released.release import python, since
from tests.released.shelves import Shelf, states

pytestmark = pytest.mark.slow


class Forum(Shelf):
    module = "tests.released.held"


class Site:
    """Three processes, each of which runs any release of the program with either totora."""

    def __init__(self, stack, folder, package):
        self.released = package
        self.stack, self.folder, self.nodes = stack, folder, {}
        self.ports = [port for _, port in free_addresses(3).values()]
        self.listed = ",".join(f"{id}=127.0.0.1:{port}" for id, port in enumerate(self.ports, start=1))

    def start(self, release, *ids, is_old=False, hold=True):
        for id in ids:
            if id in self.nodes:
                self.nodes.pop(id).end()
            source = self.released if is_old else None
            self.nodes[id] = Forum(
                self.stack, source, release, hold and not is_old, id, self.folder, *self.ports
            )

    def ask_all(self, line):
        return [node.ask(line) for node in self.nodes.values()]

    def state(self):
        (state,) = states(self.nodes.values())
        assert state.endswith(", None)"), "no node has diverged"
        return state

    def stop(self):
        while self.nodes:
            self.nodes.popitem()[1].end()

    def totora(self, *words, is_old=False):
        return python("-m", "totora.cli", *words, cwd=self.folder, source=self.released if is_old else None)

    def operate(self, *words):
        return self.totora(*words, "--nodes", self.listed, "--timeout", "60")


@pytest.mark.parametrize("release", ["3016b68"])
def test_held_release_goes_back(package, tmp_path):
    with ExitStack() as stack:
        site = Site(stack, tmp_path, package)
        site.start("first", 1, 2, 3, is_old=True)
        assert site.ask_all("work a") == ["1"] * 3

        # All know version 2, and only the hold of the followers keeps this leader from raising it.
        site.start("second", 3, 2)
        site.start("second", 1, is_old=True)
        assert site.nodes[1].ask("lead") == "1"
        assert site.ask_all("work b") == ["2"] * 3
        with pytest.raises(AssertionError, match="node 1 runs an older totora"):
            site.operate("finalize")
        assert "(1, {" in site.state()

        site.start("broken", 1, 2, 3)
        assert site.nodes[2].ask("work c") == "3"
        with pytest.raises(AssertionError, match=r"Forum\.tag to version 2 raised KeyError"):
            site.operate("finalize")
        status = site.operate("status")
        assert "version 1 and feature level 5 are in force" in status
        assert "no record of its types" in status, "going back works, but the status cannot prove it"
        assert "version 1 stays in force, because the migration Forum.tag" in status
        assert site.nodes[1].ask("snapshot") == "True"
        assert site.nodes[3].ask("work d") == "4"
        site.operate("backup", "held.backup")
        acknowledged = site.state()
        assert "migrated" not in acknowledged

        # All go back together, so that none can take the state of another. One of them has crashed.
        site.nodes.pop(2).kill()
        site.stop()
        site.start("first", 1, 2, 3, is_old=True)
        assert site.state() == acknowledged
        assert site.ask_all("work d") == ["4"] * 3
        assert site.state() == acknowledged
        assert not list(tmp_path.glob("node-*/*.replaced"))

        site.start("second", 1, 2, 3)
        final = json.loads(site.operate("finalize", "--json"))
        assert (final["version_in_force"], final["rules_in_force"]) == (2, final["rules"])
        assert "migrated" in site.state()
        site.stop()

        site.folder, site.ports = tmp_path / "restored", site.ports[:1]
        site.folder.mkdir()
        address = f"127.0.0.1:{site.ports[0]}"
        words = "restore", "../held.backup", "--data", "node-1", "--id", "1", "--address", address, "--write"
        site.totora(*words, is_old=True)
        site.start("first", 1, is_old=True)
        assert site.state() == acknowledged
        site.stop()


CONVERSION = """
import sys
from dataclasses import dataclass
import totora
from totora import Node, Replicated, Settings, VersionTooNew, command, query

@dataclass
class Account:
    cents: int
    tags: set[str]

is_new = hasattr(totora, "Transactional")

class Bank(totora.Transactional if is_new else Replicated, **({"converted": 2} if is_new else {})):
    accounts: totora.Table[int, Account] if is_new else dict[int, Account]
    opened: int

    @command
    def open(self, count: int) -> None:
        for _ in range(count):
            self.opened += 1
            self.accounts[self.opened] = Account(self.opened, {"a" * 50, "b"})

    @query
    def total(self) -> int:
        return sum(each.cents for each in self.accounts.values())

settings = Settings(request_timeout_s=60, **({"hold": True} if is_new else {}))
with Node(1, {1: ("127.0.0.1", int(sys.argv[1]))}, objects=[bank := Bank()], data_dir="data", settings=settings) as node:
    try:
        bank.open.wait(int(sys.argv[2]))
    except VersionTooNew as error:
        print(error)
        node.wait(node.snapshot)
    print(bank.total.wait(), node.status().diverged)
"""


@pytest.mark.parametrize("release", ["3016b68"])
def test_class_that_is_converted_during_a_hold_of_the_rules_goes_back(package, tmp_path):
    """Its commands are refused. The table has several parts in the snapshot, and 3016b68 reads all of them."""
    (tmp_path / "bank.py").write_text(CONVERSION)
    port, count = str(free_addresses(1)[1][1]), 20_000
    total = f"{count * (count + 1) // 2} None\n"
    assert python("bank.py", port, str(count), cwd=tmp_path, source=package).endswith(total)
    held = python("bank.py", port, "1", cwd=tmp_path)
    assert "the release is held until `totora finalize`" in held
    assert held.endswith(total)
    for checkpoint in tmp_path.glob("data/*.checkpoint"):  # So only the snapshot has the state.
        checkpoint.unlink()
    assert python("bank.py", port, "0", cwd=tmp_path, source=package).endswith(total)


REFUSAL = """
import os, sys
import totora
from totora import Node, RaftError, Replicated, Settings, command, query

port, *words = sys.argv[1:]
is_new = "converted" in words

class Stock(totora.Transactional if is_new else Replicated, **({"converted": 2} if is_new else {})):
    count: int

    @command
    def add(self, count: int) -> None:
        self.count += count

    @query
    def left(self) -> int:
        return self.count

settings = Settings(request_timeout_s=60, hold="held" in words)
try:
    with Node(1, {1: ("127.0.0.1", int(port))}, objects=[stock := Stock()], data_dir="data", settings=settings):
        try:
            if "add" in words:
                stock.add.wait(2**63 if "much" in words else 1)
        except totora.InvalidRequest:
            print("refused")
        print(stock.left.wait(), flush=True)
        if "crash" in words:
            os._exit(0)
except RaftError as error:
    print(error)
"""


@pytest.fixture
def stock(package, tmp_path):
    """Runs that program. Its plain class has begun the log with release 0.4.0, and has added 2**63."""
    port = str(free_addresses(1)[1][1])
    (tmp_path / "stock.py").write_text(REFUSAL)

    def run(words):
        source = {"source": package} if "0.4.0" in words else {}
        return python("stock.py", port, *words.split(), cwd=tmp_path, **source)

    assert run("0.4.0 add much").endswith(f"{2**63}\n")
    return run


@pytest.mark.parametrize("last", ["0.4.0 converted crash", "converted held"])
@pytest.mark.parametrize("release", ["3341ce1"])
def test_command_that_a_conversion_of_the_previous_release_has_refused_stays_failed(stock, last):
    """The log has the version of the conversion, or a checkpoint follows the command."""
    crash = " crash" if "crash" in last else ""
    assert stock("0.4.0 converted held add much" + crash).endswith(f"refused\n{2**63}\n")
    assert stock(last).endswith(f"{2**63}\n")
    assert stock("converted").endswith(f"{2**63}\n")


@pytest.mark.parametrize("release", ["3341ce1"])
def test_write_of_the_previous_release_survives_an_attempt_to_convert_it(stock):
    assert stock("0.4.0 add much crash").endswith(f"{2**64}\n")
    assert "cannot follow them" in stock("converted")
    assert stock("0.4.0").endswith(f"{2**64}\n")


@pytest.mark.parametrize("release", ["3341ce1"])
def test_previous_release_replays_the_commands_of_a_held_conversion(stock):
    assert stock("converted held add crash").endswith(f"{2**63 + 1}\n")
    assert stock("0.4.0 add").endswith(f"{2**63 + 2}\n")
    assert stock("converted").endswith(f"{2**63 + 2}\n")


@pytest.mark.parametrize("release", since("3016b68"))
def test_members_of_an_earlier_release_confirm_a_comparison(package, tmp_path):
    with ExitStack() as stack:
        site = Site(stack, tmp_path, package)
        site.start("first", 1, 2, 3, is_old=True)
        assert site.ask_all("work a") == ["1"] * 3
        site.start("second", 1, hold=False)
        site.start("second", 2, is_old=True)
        assert site.nodes[1].ask("lead") == "1"
        site.start("second", 3, is_old=True)
        eventually_in_thread(
            "version 2 is in force", lambda: "version 2 and feature level" in site.operate("status")
        )
        assert "migrated" in site.state()
        assert site.operate("acknowledge", "--id", "2").strip() == "node 2 has nothing to acknowledge"
