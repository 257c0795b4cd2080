"""Real nodes with real versions of SQLite, which `tools/setup.sh sqlite` installs.

`NEW` rounds sums differently than `OLD`, and its check reports NULL in a column that `ADD_TAX` has added. `NEWEST` also
has other results of `round()`, and turns floats into other texts.
"""

import platform
import random
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from support.waiting import HANG_S
from tests.cli.advice.site import Site
from tests.cli.shell import LONG_TIMEOUTS, environment
from tests.machinery.programs import ROOT, Program
from totora import Client, Settings
from totora.sqlite import SqlDatabase

OLD, NEW, NEWEST = "3.40.0", "3.45.1", "3.54.1"
LIBRARIES = {each: ROOT / f"build/sqlite/{each}/lib/libsqlite3.so.0" for each in (OLD, NEW, NEWEST)}

MARKS = [pytest.mark.slow]
if "_sqlite3" in sys.builtin_module_names or not all(each.exists() for each in LIBRARIES.values()):
    MARKS.append(pytest.mark.lacks("other versions of SQLite, which `tools/setup.sh sqlite` installs"))

DEBIAN = "Debian 12"
"""The key in `LIBRARIES` of this host's SQLite 3.40.1, if it has one. Only that build accepts `DELETE ... LIMIT`."""
_RELEASE = Path("/etc/debian_version")
_OF_HOST = Path(f"/usr/lib/{platform.machine()}-linux-gnu/libsqlite3.so.0")
if _RELEASE.exists() and _RELEASE.read_text().startswith("12.") and _OF_HOST.exists():
    LIBRARIES[DEBIAN] = _OF_HOST

ADD_TAX = "ALTER TABLE orders ADD COLUMN tax REAL NOT NULL DEFAULT 0.19"


def with_sqlite(version):
    return environment(LD_PRELOAD=str(LIBRARIES[version]))


class Shop(Site):
    """Three nodes with orders whose totals SQLite computes. orders: the acknowledged rows."""

    def __init__(self, folder):
        super().__init__(folder, None, 3)
        self.versions, self.orders = dict.fromkeys(self.members, OLD), {}

    def environment_of(self, id):
        return with_sqlite(self.versions[id])

    def _spawn(self, words, **streams):
        env = self.environment_of(int(words[words.index("--id") + 1]))
        run = *LONG_TIMEOUTS, "run", "totora.sqlite.default:service"
        return Program([*run, *words[words.index("--id") :]], env, is_new=True, **streams)

    @contextmanager
    def client(self, *ids, timeout_s=HANG_S):
        nodes = {id: self.addresses[id] for id in ids or self.processes.running}
        database = SqlDatabase()
        with Client(nodes, machine=database, settings=Settings(request_timeout_s=timeout_s)) as client:
            yield client, database

    def sql(self, statement, *ids):
        with (
            self.client(*ids) as (_, database),
            closing(database.connect(isolation_level=None, timeout=HANG_S)) as db,
        ):
            return db.execute(statement).fetchall()

    def open(self):
        self.start(*self.members)
        self.settle()
        self.sql("CREATE TABLE orders (id INTEGER PRIMARY KEY, total, is_paid)")
        self.order()
        self._write("UPDATE orders SET is_paid = 1 WHERE total <= round(total, 2)")
        self.sql(ADD_TAX)
        self.settle()

    def order(self):
        first = len(self.orders)
        draw = random.Random(first).randint
        lines = ", ".join(f"({first + line // 6}, {draw(1, 9999)} / 100.0)" for line in range(180))
        totals = f"SELECT column1, sum(column2) FROM (VALUES {lines}) GROUP BY 1 ORDER BY 1"
        self._write(f"INSERT INTO orders (id, total) {totals}")

    def _write(self, statement):
        self.orders |= {row[0]: row for row in self.sql(f"{statement} RETURNING id, total, is_paid")}

    def upgrade(self, *ids):
        with self.stopped(*ids):
            self.versions |= dict.fromkeys(ids, NEW)
        self.settle()

    def require_orders(self):
        """Each node has the acknowledged rows, and the cluster takes more."""
        self.order()
        self._require_agreement()
        for id in self.members:
            assert set(self.sql("SELECT id, total, is_paid FROM orders", id)) == set(self.orders.values())
