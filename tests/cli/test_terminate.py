"""`totora status` names what holds the write lock of a real node, and `totora terminate` ends it."""

import asyncio
import getpass
import os
import re
import socket
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import totora
from totora import Client, CommandInterrupted, Node, Settings, SqlDatabase, command
from totora.monitoring import Monitor
from totora.sim.workloads.sqlite_overload import ENDLESS
from totora.sqlite.methods import write_lock
from totora.sqlite.methods.holds import Hold
from totora.types import format_address

pytestmark = pytest.mark.slow

SETTINGS = Settings(request_timeout_s=HANG_S, command_timeout_s=9999, migration_timeout_s=9999)
PROCESS = f"process {os.getpid()} on {socket.gethostname()}"
BY_OPERATOR = rf"was terminated by {re.escape(getpass.getuser())} \(process \d+ on "
MAY_RETURN = threading.Event()


class Shop(SqlDatabase):
    tables = "CREATE TABLE prices (cents)"

    @command
    def work(self, how: str) -> None:
        self.db.execute("INSERT INTO prices VALUES (4711)")
        if how == "one statement":
            self.db.execute(ENDLESS).fetchall()
        while how == "many statements":
            self.db.execute("SELECT 4711")
        while how == "ignores errors":
            with suppress(Exception):
                self.db.execute("SELECT 4711")
        if how == "no further statement":
            MAY_RETURN.wait(HANG_S)


class Site:
    """A node and a client in this process, and the commands of an operator."""

    def __init__(self, stack, folder):
        self.addresses, self.folder, self.stack = free_addresses(1), folder, stack
        self.threads = stack.enter_context(ThreadPoolExecutor())

    def start(self, kind=Shop):
        self.node = self.stack.enter_context(
            Node(1, self.addresses, machine=kind(), data_dir=self.folder, settings=SETTINGS)
        )
        self.shop = Shop()
        self.stack.enter_context(Client(self.addresses, machine=self.shop, settings=SETTINGS))

    def run(self, *words):
        return totora(*words, f"--nodes=1={format_address(self.addresses[1])}", f"--timeout={HANG_S}")

    def holder(self, words):
        def found():
            holder = self.node.status().lock_holder
            return holder and words in (holder.statement or "") and holder

        return eventually_in_thread(f"the holder executes {words}", found)

    def prices(self):
        with closing(self.shop.connect(timeout=HANG_S)) as db:
            return db.execute("SELECT * FROM prices").fetchall()


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(stack, tmp_path)


def test_operator_finds_and_terminates_a_transaction(site, monkeypatch):
    monkeypatch.setattr(write_lock, "LONG_NS", 300_000_000)
    site.start()

    def write(*statements):
        with closing(site.shop.connect(timeout=HANG_S)) as db, db:
            for sql in statements:
                db.execute(sql).fetchall()

    job = site.threads.submit(write, "INSERT INTO prices VALUES (1)", f"{ENDLESS} WHERE i != 'hunter2'")
    holder = site.holder("RECURSIVE")
    visitor = site.threads.submit(write, "INSERT INTO prices VALUES (2)")
    eventually_in_thread(
        "the wait is a fault", lambda: any("terminate" in each for each in site.node.status().faults)
    )

    status = site.run("status", "--check")
    assert status.code == 1
    assert re.search(f"a transaction of {PROCESS} at .* s .ID {holder.id}., and 1 writer waits", status.out)
    assert "FROM n WHERE i != ?" in status.out
    assert f"`totora terminate {holder.id}`" in status.out
    for path in "/status", "/cluster":
        page = asyncio.run(Monitor(site.node).answer("GET", path, {})).body.decode()
        assert PROCESS in page
        assert "RECURSIVE" not in page

    assert site.run("terminate", holder.id).lines == [f"{holder.id} was terminated and rolled back"]
    with pytest.raises(sqlite3.OperationalError, match=BY_OPERATOR):
        job.result()
    visitor.result()
    assert site.prices() == [(2,)]


def test_command_fails_if_it_terminates_nothing(site):
    site.start()
    with closing(site.shop.connect(timeout=HANG_S)) as db, db:
        db.execute("INSERT INTO prices VALUES (1)")
        holder = site.holder("INSERT")
    assert f"{holder.id} has already committed" in site.run("terminate", holder.id).failed()
    assert "does not know it" in site.run("terminate", "1-999").failed()
    assert "such as 7-12" in site.run("terminate", str(os.getpid())).err


@pytest.mark.parametrize(
    ("how", "words"),
    [
        ("one statement", "RECURSIVE"),
        ("many statements", "SELECT ?"),
        ("ignores errors", "SELECT ?"),
        ("no further statement", "VALUES (?)"),
    ],
)
def test_method_is_terminated_and_leaves_its_key_unused(site, how, words):
    MAY_RETURN.clear()
    site.start()
    call = site.threads.submit(site.shop.work.using(key="nightly").wait, how)
    holder = site.holder(words)
    assert holder.name == "the method Shop.work"
    assert holder.client.startswith(f"{PROCESS} at ")
    if how == "no further statement":
        address = format_address(site.addresses[1])
        assert (
            "next statement" in totora("terminate", holder.id, f"--nodes=1={address}", "--timeout=3").failed()
        )
        MAY_RETURN.set()
    assert site.run("terminate", holder.id).code == 0
    with pytest.raises(CommandInterrupted, match=f"the method Shop.work {BY_OPERATOR}"):
        call.result()
    assert site.prices() == []
    site.shop.work.using(key="nightly").wait("briefly")
    assert site.prices() == [(4711,)]


@pytest.mark.parametrize("is_interrupted", [True, False], ids=["in a statement", "between statements"])
def test_migration_is_terminated_and_the_former_version_stays(site, is_interrupted, monkeypatch):
    with Node(1, site.addresses, machine=(shop := Shop()), data_dir=site.folder, settings=SETTINGS):
        shop.work.wait("briefly")
    # The script is endless only with rows, because a starting node tries it on an empty database.
    endless = ENDLESS.replace("SELECT 1", "SELECT cents FROM prices")
    if not is_interrupted:
        begin_statement = Hold.begin_statement

        def begin_late(hold, sql):
            begin_statement(hold, sql)
            if "UPDATE" in sql:
                eventually_in_thread("it is terminated", lambda: hold.termination)

        monkeypatch.setattr(Hold, "begin_statement", begin_late)
        monkeypatch.setattr("totora.sqlite.running.watchdog.CHECK_INTERVAL_S", 9999)
    site.start(
        type(
            "Shop", (Shop,), {"migrations": {2: f"UPDATE prices SET cents = 1; INSERT INTO prices {endless}"}}
        )
    )
    holder = site.holder("RECURSIVE" if is_interrupted else "UPDATE")
    assert (holder.name, holder.client) == ("the migration to version 2", None)
    assert site.run("terminate", holder.id).code == 0
    failure = eventually_in_thread("it has failed", lambda: site.node.status().upgrade.failed_migration)
    assert re.search(BY_OPERATOR, failure)
    assert site.node.status().upgrade.version_in_force == 1
    site.shop.work.wait("briefly")
    assert site.prices() == [(4711,), (4711,)]
