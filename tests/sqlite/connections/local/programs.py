"""The processes of `test_history`: `node CUT_FILE ARGUMENT...` and `worker HOST`. The variable BUG names a seeded bug."""

import json
import os
import sqlite3
import sys
import threading
import time
from contextlib import ExitStack
from importlib import import_module
from random import Random

from totora import OutcomeUnknown
from totora.raft.links.tcp import Links
from totora.sqlite.connections.client.router import Router
from totora.sqlite.connections.local.freshness import Request
from totora.sqlite.default import connect

READ = "SELECT * FROM counters"
_output = threading.Lock()


def node(cut_file, *arguments):
    """While that file exists, all messages between this node and its peers are lost."""

    def lossy(deliver):
        return lambda *given: os.path.exists(cut_file) or deliver(*given)

    Links.send, Links._peer_sent = lossy(Links.send), lossy(Links._peer_sent)
    sys.argv = ["totora", "run", "totora.sqlite.default:service", *arguments]
    import_module("totora.cli.main").main()


class Visitor:
    """It raises its own counter and the total. Each read returns all of them, so any two states can be compared."""

    def __init__(self, host, own):
        self.host, self.random = host, Random(own)
        self.write = f"UPDATE counters SET c{own} = c{own} + 1, total = coalesce(?, total) + 1 RETURNING *"
        self.db = connect(isolation_level=None, read="local", check_same_thread=False)
        self.db.follow_requests(lambda: self.request)
        self.db._router._send = self.send

    def send(self, *arguments):
        self.is_local = False
        return Router._send(self.db._router, *arguments)

    def execute(self, kind, sql, *parameters):
        began_s, self.is_local = time.monotonic(), True
        row = self.db.execute(sql, parameters).fetchone()
        if kind == "write":
            self.db.commit()
        event = kind, self.host, began_s, time.monotonic(), self.is_local, row
        with _output:
            os.write(1, json.dumps(event).encode() + b"\n")
        return row

    def transaction(self):
        self.db.execute("BEGIN")
        row = self.execute("first", READ)
        time.sleep(0.02)
        if self.db.execute(READ).fetchone() != row:
            self.execute("changed snapshot", READ)
        if self.random.random() < 0.5:
            self.execute("write", self.write, row[0])
        self.db.commit()

    def page(self):
        self.execute("first" if self.request else "alone", READ)
        for _ in range(6):
            time.sleep(self.random.random() * 0.02)
            if (choice := self.random.random()) < 0.08:
                self.execute("write", self.write, None)
            elif choice < 0.12:
                self.execute("alone", f"{READ} WHERE sqlite_version()")
            self.execute("later" if self.request else "alone", READ)

    def run(self):
        while True:
            time.sleep(self.random.random() * 0.1)
            self.request = Request(uses_snapshots=True) if self.random.random() < 0.9 else None
            try:
                self.random.choice([self.page, self.page, self.transaction])()
            except sqlite3.OperationalError, OutcomeUnknown:
                self.db.rollback()


def worker(host):
    threading.Thread(target=Visitor(int(host), 2 * int(host) - 1).run, daemon=True).start()
    Visitor(int(host), 2 * int(host)).run()


if __name__ == "__main__":
    with ExitStack() as stack:
        if bug := os.environ.get("BUG"):
            stack.enter_context(import_module("tests.mutants").seeded_bug(bug))
        {"node": node, "worker": worker}[sys.argv[1]](*sys.argv[2:])
