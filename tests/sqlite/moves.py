"""`Move`: real nodes whose rows reach another version of SQLite."""

import json
import sqlite3
import subprocess
import sys
from contextlib import closing

from support.waiting import HANG_S
from tests.cli.advice.site import Site
from tests.cli.shell import TOTORA
from tests.machinery.programs import ROOT
from tests.sqlite.dependencies import DEPENDENCIES, ROWS, create_tables, rows_in, write_rows
from tests.sqlite.real_versions import DEBIAN, LIBRARIES, OLD, Shop, with_sqlite
from totora import RaftError

FORMER = DEBIAN if DEBIAN in LIBRARIES else OLD
READS = {name: each.read for name, each in DEPENDENCIES.items()}
PROBES = {name: each.probe or each.read for name, each in DEPENDENCIES.items()}

ON_FILE = """
import json, sqlite3, sys
from tests.sqlite.dependencies import create_tables, rows_in, write_rows

reads, must_fill = json.load(sys.stdin)
db = sqlite3.connect(sys.argv[1], isolation_level=None)
if must_fill:
    create_tables(db)
    write_rows(db, 0)
json.dump(rows_in(db, reads), sys.stdout)
db.close()
"""


def rows_of_file(file, version, reads=READS, *, must_fill=False):
    """Read a plain file with this version of SQLite."""
    words, request = (sys.executable, "-c", ON_FILE, file), json.dumps([reads, must_fill]).encode()
    return json.loads(subprocess.check_output(words, input=request, cwd=ROOT, env=with_sqlite(version)))


def changed(acknowledged, found):
    """Return the dependencies that have other rows."""
    return [name for name, rows in acknowledged.items() if found[name] != rows]


class Move(Shop):
    """Nodes that begin with the SQLite `former`. acknowledged: the rows that the leader had after the last write."""

    def __init__(self, folder, versions):
        Site.__init__(self, folder, None, 3)
        self.former, self.other = versions
        self.versions = dict.fromkeys(self.addresses, self.former)
        self.acknowledged, self._first = {}, 0

    def begin(self, size):
        self.members = self.members[:size]
        self.start(*self.members)
        self.settle()
        self.with_connection(create_tables)
        self.write_rows()

    def with_connection(self, use, *ids, timeout_s=HANG_S):
        with (
            self.client(*ids, timeout_s=timeout_s) as (_, database),
            closing(database.connect(isolation_level=None, timeout=timeout_s)) as db,
        ):
            return use(db)

    def write_rows(self):
        """Write to all tables, and check that the earlier rows are still there."""

        def write(db):
            db.execute("BEGIN IMMEDIATE")
            assert changed(self.acknowledged, rows_in(db, READS)) == []
            write_rows(db, self._first)
            self.acknowledged = rows_in(db, READS)
            db.execute("COMMIT")

        self.with_connection(write)
        self._first += ROWS

    def rows_at(self, id):
        """Return the rows with which this node answers, or None if it refuses."""
        try:
            return self.with_connection(lambda db: rows_in(db, READS), id, timeout_s=1)
        except sqlite3.OperationalError, RaftError:
            return None

    def require_no_other_rows(self):
        for id in self.processes.running:
            if (found := self.rows_at(id)) is not None:
                assert changed(self.acknowledged, found) == [], f"node {id}"

    def require_rows(self):
        """Each node answers with the acknowledged rows in the end, and has a sound file."""
        for id in self.members:
            found = self.until(f"node {id} answers", lambda id=id: self.rows_at(id))
            assert changed(self.acknowledged, found) == [], f"node {id}"
            self.must(f"check-file --id {id}")

    def address(self, id):
        return "{}:{}".format(*self.addresses[id])

    def switch(self, *ids):
        with self.stopped(*ids):
            self.versions |= dict.fromkeys(ids, self.other)

    def with_other_sqlite(self, *words, version=None):
        ended = subprocess.run(
            [*TOTORA, *map(str, words)],
            env=with_sqlite(version or self.other),
            capture_output=True,
            text=True,
            check=False,
        )
        assert ended.returncode == 0, ended.stderr

    def start_from(self, source):
        """Make node 1 a new cluster with the rows of a backup or a plain file."""
        self.members, self.versions[1] = [1], self.other
        self.with_other_sqlite(
            "restore", source, "--write", "--id", 1, "--data", self.data(1), "--address", self.address(1)
        )
        self.start(1)
