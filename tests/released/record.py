"""Lets a release write the data that a test needs, and stores it as `COMMIT/data/NAME.tar.xz`.

python -m tests.released.record NAME...     runs these recipes with each of their releases whose archive is missing

The source of a release comes from the history of git. Stored data is never written again, so a recipe needs to work only
when it is added. Afterwards it tells what the data contains. To run it again, check out the commit that has added it.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest.mock import patch

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.classes.node import stored_rows
from tests.classes.transactions import first_checksums
from tests.docs import second_releases
from tests.machinery.programs import Program
from tests.machinery.sources import OneNode
from tests.released.former_python import FORMER_PYTHON
from tests.released.histories import HISTORIES
from tests.released.release import HERE, RELEASES, python
from tests.released.services import Nodes
from tests.released.shelves import ROOT, Shelf
from tests.released.stored import converted_classes, keyed_shop, pickling, waking_names
from tests.released.stored.frames import read_frame
from tests.sqlite.deploys import edits
from tests.sqlite.moves import Move
from tests.sqlite.real_versions import OLD
from totora.types import format_address

RECIPES = {}


class Release:
    """The source of a release, and the folder whose content is stored."""

    def __init__(self, commit, scratch):
        self.tree, self.folder = scratch / commit, Path(tempfile.mkdtemp(dir=scratch))
        self.package = self.tree / "src"
        self.address = free_addresses(1)[1]
        self.port = self.address[1]
        if not self.tree.exists():
            self.tree.mkdir()
            archive = subprocess.check_output(["git", "archive", commit, "src", "examples"], cwd=ROOT)
            subprocess.run(["tar", "-x"], input=archive, cwd=self.tree, check=True)

    def python(self, *words, cwd=None):
        return python(*words, cwd=cwd or self.folder, source=self.package)

    def module(self, name, *words):
        return self.python("-m", f"tests.released.{name}", *words, cwd=ROOT)

    def restore(self, backup, name):
        own = f"--data={name}", "--id=1", f"--address={format_address(self.address)}"
        self.python("-m", "totora.cli", "restore", backup, *own, "--write")

    def keep(self, directory, name):
        shutil.copytree(self.folder / directory, self.folder / name, ignore=shutil.ignore_patterns("*.tmp"))

    def expect(self, text):
        """Store what the release has seen, so that no test needs to repeat it."""
        (self.folder / "expected.json").write_text(text)

    def pack(self, archive):
        names = sorted(path.name for path in self.folder.iterdir())
        options = (
            "--sparse",
            "--hole-detection=raw",
            "--sort=name",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
        )
        left_out = "--exclude=*.tmp", "--exclude=*.py", "--exclude=__pycache__"
        subprocess.run(["tar", *options, *left_out, "-cJf", archive, *names], cwd=self.folder, check=True)


def written_by(*releases):
    def add(recipe):
        RECIPES[recipe.__name__] = recipe, releases
        return recipe

    return add


# -- what every release writes


@written_by(*RELEASES)
def buckets(old):
    old.python("-c", pickling.PROGRAM)


@written_by(*RELEASES)
def rows(old):
    old.python("-c", stored_rows.first_program({1: old.address}))


# -- effects that later rules have changed


@written_by("55eaf35")
def nested_calls(old):
    with Shelf.alone(old.package, old.folder) as node:
        for line in "add_twice pear", "add fig", "snapshot", "add_twice plum", "add fig":
            node.ask(line)
        eventually_in_thread("the inner calls have run", lambda: "'plum': 2" in node.ask("state"))
        old.expect(json.dumps(node.ask("state")))


@written_by("3016b68")
def keys(old):
    (old.folder / "shop.py").write_text(keyed_shop.PROGRAM)
    with patch.dict(
        os.environ, PYTHONHASHSEED="1"
    ):  # The release identifies a call by the order of its sets.
        old.expect(old.python("shop.py", old.port, "data", "[*retries('old')], fail() and fail()"))


@written_by("3016b68")
def events(old):
    (old.folder / "shop.py").write_text(keyed_shop.PROGRAM)
    backup = f"totora('backup', 'backup', '--nodes=1={format_address(old.address)}', '--timeout=100')"
    old.python("shop.py", old.port, "data", f"[*retries('a')], {backup}")
    old.restore("backup", "by_old")


@written_by("3016b68")
def plain_bank(old):
    (old.folder / "bank.py").write_text(converted_classes.BANK)
    old.python("bank.py", old.port, converted_classes.ACCOUNTS)


@written_by("3341ce1")
def plain_stock(old):
    """Each directory begins with a plain class that has added 2**63, and then tries to add as much again."""
    (old.folder / "stock.py").write_text(converted_classes.STOCK)
    old.python("stock.py", old.port, "data", "add", "much")
    for name, runs in {
        "converted": ["converted held add much crash", "converted crash"],
        "held": ["converted held add much"],
        "too large": ["add much crash"],
    }.items():
        old.keep("data", name)
        printed = [old.python("stock.py", old.port, name, *words.split()) for words in runs]
        assert printed[0].endswith(f"{2**64}\n" if name == "too large" else f"refused\n{2**63}\n")


@written_by("3341ce1")
def corrected(old):
    old.expect(old.module("corrected", old.port, old.folder / "worked", "work", "backup"))
    old.keep("worked", "with_snapshot")
    old.module("corrected", old.port, old.folder / "with_snapshot", "snapshot")


@written_by("677a92c")
def histories(old):
    for name in HISTORIES:
        old.module("histories", name, old.folder / name)


@written_by("fb31886")
def unfinished(old):
    old.expect(old.module("unfinished", old.port, old.folder / "worked", "work"))


# -- directories and backups that differ from those of later releases


@written_by("3341ce1")
def checksums(old):
    old.python("-c", first_checksums.WRITE, old.folder / "1", old.port, cwd=ROOT)


@written_by("c93fa51")
def examples(old):
    for key in second_releases.STORED_EXAMPLES:
        site = OneNode(old.folder / key.partition(":")[0])
        site.data.parent.mkdir()
        old.python("-c", second_releases.writing_once(key, site), site.data, 1, cwd=old.tree)


@written_by("4921f23")
def wildcard(old):
    """Three nodes listen on 0.0.0.0, and their first leader stores that as its address."""
    program = "from tests.surroundings.addresses.events import store_wildcard; store_wildcard()"
    variables = {
        "RELEASED": str(old.package),
        "PYTHONPATH": f"{old.package}:{ROOT}",
        "PATH": f"{os.environ['PATH']}:/usr/sbin",
    }
    with tempfile.TemporaryDirectory() as scratch:
        words = ["unshare", "-rnm", sys.executable, "-c", program]
        subprocess.run(words, cwd=scratch, env=os.environ | variables, check=True)
        for id in 1, 2, 3:
            shutil.move(Path(scratch, f"node{id}"), old.folder)


@written_by("4add17a")
def waking(old):
    (old.folder / "names.py").write_text(waking_names.PROGRAM)
    for name, steps in waking_names.STEPS.items():
        old.python("names.py", f"1={format_address(old.address)}", name, "a", "b", *steps)


@written_by("4add17a")
def booking(old):
    """A backup of the first release of the booking service, with one booking."""
    with tempfile.TemporaryDirectory() as scratch, Nodes(Path(scratch), 1) as nodes:
        program = edits.write(Path(scratch))
        nodes.run(1, "store:service", program, old.package)
        book = f"with Client({nodes.listed!r}, machine=store): store.book.using(timeout_s=60).wait('Emma')"
        old.python("-c", f"from store import store\nfrom totora import Client\n{book}", cwd=program)
        old.python("-m", "totora.cli", "backup", "backup", f"--nodes={nodes.listed}")


# This program imports nothing from the checkout, whose syntax Python 3.11 may not understand.
FORMER_TOTORA = f"""
import runpy, totora
totora.Settings.__init__.__kwdefaults__.update({TIMEOUTS!r})
runpy.run_module("totora.cli", run_name="__main__")
"""


class FormerNodes(Move):
    """SQL nodes that run a released package with Python 3.11 and SQLite 3.40."""

    def __init__(self, folder, package):
        super().__init__(folder, (OLD, OLD))
        self._package = os.fspath(package)

    def run(self, *words, **streams):
        variables = self.environment_of(1) | {"PYTHONPATH": self._package}
        command = [FORMER_PYTHON, "-c", FORMER_TOTORA, *map(str, words)]
        return subprocess.Popen(command, env=variables, cwd=self.folder, **streams)

    def _spawn(self, words, **streams):
        return self.run("run", "totora.sqlite.default:service", *words[words.index("--id") :], **streams)


@written_by("bfd4c70")
def generated(old):
    """Rows that depend on the version of SQLite, from the last release whose snapshots lack stored generated columns.

    Each directory has the data of one cluster, and the rows that it has acknowledged. The backups have those of `snapshot`.
    """

    def keep(nodes, name):
        for id in nodes.members:
            shutil.copytree(nodes.data(id), old.folder / name / nodes.data(id).name)
        (old.folder / name / "rows.json").write_text(json.dumps(nodes.acknowledged))

    def must(nodes, *words):
        assert nodes.run(*words).wait() == 0

    with (
        tempfile.TemporaryDirectory() as scratch,
        (nodes := FormerNodes(Path(scratch), old.package)).processes,
    ):
        nodes.begin(1)
        must(nodes, "backup", old.folder / "log.backup", "--nodes", nodes.nodes([1]))
        nodes.must(f"snapshot --timeout {HANG_S}")
        must(nodes, "backup", old.folder / "snapshot.backup", "--nodes", nodes.nodes([1]))
        with nodes.stopped(1):
            keep(nodes, "snapshot")
        (old.folder / "restored").mkdir()
        must(
            nodes,
            "restore",
            old.folder / "log.backup",
            "--write",
            "--id=1",
            "--data",
            old.folder / "restored/data-1",
        )
        shutil.copy(old.folder / "snapshot/rows.json", old.folder / "restored")
        nodes.settle()
        nodes.write_rows()
        nodes.stop(1)
        keep(nodes, "snapshot_and_log")
    with (
        tempfile.TemporaryDirectory() as scratch,
        (nodes := FormerNodes(Path(scratch), old.package)).processes,
    ):
        nodes.begin(3)
        nodes.settle()
        for id in nodes.members:
            nodes.must(f"snapshot --id {id} --timeout {HANG_S}")
        nodes.stop(*nodes.members)
        keep(nodes, "three_nodes")


# -- the first messages of releases that are refused

DIALLER = """
import asyncio, sys
from totora import Client, Node, Settings

async def main(role, transport):
    nodes = {}
    if role == "client":
        async with Client({{2: nodes[2]}}, entry_type=str) as client:
            await client.propose("a")
    async with Node(1, nodes, entry_type=str, data_dir=sys.argv[3], settings=Settings(transport=transport)):
        await asyncio.Event().wait()

asyncio.run(main(*sys.argv[1:3]))
"""


@written_by("55eaf35", "677a92c", "4add17a")
def handshakes(old):
    """What a client and node 1 first send to node 2, and what node 1 answers to that client."""
    for name, role, transport in (
        ("client", "client", "tcp"),
        ("node", "node", "tcp"),
        ("datagram", "node", "udp"),
    ):
        nodes, kind = free_addresses(2), socket.SOCK_DGRAM if transport == "udp" else socket.SOCK_STREAM
        with tempfile.TemporaryDirectory() as data, socket.socket(type=kind) as peer:
            peer.settimeout(HANG_S)
            peer.bind(nodes[2])
            if transport == "tcp":
                peer.listen()
            words = ["-c", DIALLER.format(nodes), role, transport, data]
            with Program(words, os.environ | {"PYTHONPATH": str(old.package)}) as process:
                try:
                    if transport == "udp":
                        (old.folder / name).write_bytes(peer.recv(1 << 16))
                        continue
                    with peer.accept()[0] as stream:
                        (old.folder / name).write_bytes(read_frame(stream))
                    if role == "node":
                        with socket.create_connection(nodes[1], HANG_S) as stream:
                            stream.sendall((old.folder / "client").read_bytes())
                            (old.folder / "welcome").write_bytes(read_frame(stream))
                finally:
                    process.kill()


def main(names):
    with tempfile.TemporaryDirectory() as scratch:
        for name in names:
            recipe, releases = RECIPES[name]
            for commit in releases:
                if not (archive := HERE / commit / "data" / f"{name}.tar.xz").exists():
                    recipe(old := Release(commit, Path(scratch)))
                    old.pack(archive)


if __name__ == "__main__":
    main(sys.argv[1:])
