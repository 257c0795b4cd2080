"""The scripts take the library service of the guide through a change of its tables, while requests go on."""

import json
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.deploy.running_hosts import RunningHosts
from tests.machinery.hosts import IDS
from tests.machinery.marks import needs_linux
from tests.machinery.pages import ROOT
from tests.released.servers import request
from tests.sqlite.deploys.edits import edited

pytestmark = [pytest.mark.slow, needs_linux("the loopback addresses and the tools")]

VARIABLES = "SERVICE=library:service\nSERVER='uvicorn library:app --no-access-log'\nMIGRATE=''\n"
SELECT = """
    @query
    def select(self, sql: str) -> list[list[str | int | None]]:
        return [list(row) for row in self.db.execute(sql)]

    def _get("""
FIRST = edited(
    (ROOT / "examples/library_service.py").read_text(),
    ("\n    def _get(", SELECT),
    ("from fastapi import", "from totora import Settings\nfrom fastapi import"),
    (
        "Service(machine=library",
        f"Service(machine=library, settings=Settings(request_timeout_s={HANG_S / 2})",
    ),
)
WITH_MIGRATION = edited(
    FIRST,
    (
        "    tables =",
        '    migrations = {2: "ALTER TABLE books ADD COLUMN price INTEGER DEFAULT 100"}\n    tables =',
    ),
)
DISCOUNT = """
    @command
    def discount(self, id: UUID, cents: int) -> Book:
        self.db.execute("UPDATE books SET price = price - ? WHERE id = ?", (cents, str(id)))
        return self._get(id)

    def _get("""
WITH_PRICES = edited(
    WITH_MIGRATION,
    ("    due: date | None\n", "    due: date | None\n    price: int = 0\n"),
    ("member, due FROM", "member, due, price FROM"),
    ("add(self, title: str)", "add(self, title: str, price: int = 100)"),
    (
        '(id, title) VALUES (?, ?)", (str(id), title)',
        '(id, title, price) VALUES (?, ?, ?)", (str(id), title, price)',
    ),
    ("\n    def _get(", DISCOUNT),
    (
        "return await library.add.using(key=idempotency_key)(title)",
        (
            "book = await library.add.using(key=idempotency_key)(title, price=250)\n"
            "    assert book.price == 250\n"
            "    return await library.discount(book.id, 50)"
        ),
    ),
)
"""It has a new field of a result, an optional parameter and a new command. Its books cost 200, and earlier ones 100."""


class Visitors:
    """One visitor for each host adds, lends and finds books. As behind a balancer, it uses only a ready host.

    rows: the ID, title, member and price of each book, as the answers have promised them.
    """

    def __init__(self, hosts):
        self.rows, self._hosts, self._has_ended = [], hosts, threading.Event()

    @contextmanager
    def running(self):
        """The end of the block raises the first error of a request."""
        with ThreadPoolExecutor(len(IDS)) as threads:
            visitors = [threads.submit(self._keep_visiting, id) for id in IDS]
            try:
                yield
            finally:
                self._has_ended.set()
                for visitor in visitors:
                    visitor.result()

    def _keep_visiting(self, id):
        try:
            for number in count():
                if self._has_ended.wait(0.3):  # This limits the load.
                    return
                self._visit(id, f"{id}-{number}.")
        finally:
            # After an error, the scripts must not wait for this visitor.
            while not self._has_ended.wait(0.05):
                self._hosts.note_request(id)

    def _visit(self, id, title):
        host, book = self._send(id, "POST", f"/books?title={title}")
        assert (book["title"], book.get("price", 200)) == (title, 200)
        # The other hosts may have another release.
        _, lent = self._send(id % 3 + 1, "POST", f"/books/{book['id']}/loan?member=ann")
        price = book.get("price", 100)
        assert (lent["title"], lent["member"], lent.get("price", price)) == (title, "ann", price)
        _, found = self._send(id, "GET", f"/books?text={title}")
        assert [(each["id"], each["member"]) for each in found] == [(book["id"], "ann")]
        self.rows.append((book["id"], title, "ann", price))
        self._hosts.note_request(host)

    def _send(self, first, method, path):
        """Return the ID of the host that has answered, and its answer. A request is never sent twice."""

        def sent():
            for id in sorted(IDS, key=lambda id: id != first):
                if request(self._hosts.monitor[id], "/readyz")[0] == 200:
                    asked = urllib.request.Request(f"http://{self._hosts.web[id]}{path}", method=method)
                    try:
                        with urllib.request.urlopen(asked, timeout=HANG_S) as response:
                            return id, json.load(response)
                    except urllib.error.HTTPError as error:
                        with error:
                            raise AssertionError(f"host {id}: {path}: {error}: {error.read()}") from None
                    except urllib.error.URLError as error:
                        if not isinstance(error.reason, ConnectionRefusedError):
                            raise
            return None

        return eventually_in_thread("a host is ready", sent)


def test_migration_and_then_unmarked_code_are_deployed_and_taken_back(tmp_path_factory):
    def select(sql):
        call = f"call --timeout 60 --objects library:service Library.select '{json.dumps(sql)}'"
        return [tuple(row) for row in json.loads(hosts.totora(call))]

    def has_price():
        return "price" in str(select("SELECT sql FROM sqlite_master"))

    def run(script):
        """Return the prices of the books that were added meanwhile."""
        start = len(visitors.rows)
        hosts.run(script)
        return {price for *_, price in visitors.rows[start:]}

    with RunningHosts(tmp_path_factory.mktemp("hosts"), VARIABLES, probe="/books?text=none") as hosts:
        for release, source in enumerate((FIRST, WITH_MIGRATION, WITH_PRICES), start=1):
            hosts.upload(release, {"library.py": source})
        hosts.start(1)
        visitors = Visitors(hosts)
        with visitors.running():
            assert run("./deploy.sh 2") == {100}
            assert not has_price(), "the hold delays the migration"
            hosts.totora("finalize --timeout 60")
            assert has_price()
            assert run("./deploy.sh 3") == {100, 200}
            assert run("./switch.sh 2") == {100, 200}
        assert sorted(select("SELECT id, title, member, price FROM books")) == sorted(visitors.rows)
        hosts.totora("compare --timeout 60")
        assert not [
            path for root in hosts.roots.values() for path in root.glob("var/lib/totora/data/*.replaced")
        ]
