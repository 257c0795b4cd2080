"""Fills the equal disks of three nodes with a seeded mix of work, and then follows the guide's remedy.

`test_full_disks.py` runs this program in a mount namespace of its own, in which each node gets a small tmpfs.
"""

import random
import shutil
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from support.ports import free_addresses
from support.settling import settled_leader
from support.waiting import HANG_S, eventually_in_thread
from totora import Client, Node, Settings, SnapshotFailed
from totora.sqlite import SqlDatabase

MIB = 1 << 20
REFUSALS = 15
"""A disk counts as full after this many refused writes."""

MIXES = {
    "uploads": {"small": 1},
    "updates": {"small": 5, "update": 10, "rewrite": 1},
    "everything": {
        "small": 30,
        "large": 4,
        "update": 10,
        "rewrite": 3,
        "migration": 3,
        "snapshot": 3,
        "backup": 1,
    },
}
"""How often each kind of work is chosen."""

REMOVALS = {
    f"{statement.split()[0].lower()}-{remedy}": (statement, remedy)
    for statement in ("DELETE FROM files WHERE rowid > 0", "DROP TABLE files")
    for remedy in ("batches", "space")
}
"""The arguments of `remove_large_table`, which runs instead of a mix."""

UNSHARE = ["unshare", "--map-root-user", "--mount"]


def can_mount():
    command = [*UNSHARE, "true"]
    return (
        shutil.which("unshare") and not subprocess.run(command, capture_output=True, check=False).returncode
    )


class Cluster(ExitStack):
    """Three nodes and a connection. All sizes are multiples of `unit`, and 16 MiB gives the default settings."""

    def __init__(self, folder, rng, unit, size_units=None):
        super().__init__()
        self.folder, self.rng, self.unit = folder, rng, unit
        self.addresses = free_addresses(3)
        self.rows = self.refusals = 0
        self.jobs = []
        size_bytes = size_units * unit if size_units else rng.randrange(20 * unit, 40 * unit)
        for id in self.addresses:
            (disk := folder / str(id)).mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "none", disk], check=True)

    def start(self):
        sizes = {"segment_bytes": 2 * self.unit, "snapshot_bytes": 4 * self.unit}
        settings = Settings(request_timeout_s=HANG_S, **sizes)
        for id in self.addresses:
            data_dir = self.folder / str(id) / "data"
            self.enter_context(
                Node(id, self.addresses, machine=SqlDatabase(), data_dir=data_dir, settings=settings)
            )
        database = SqlDatabase()
        self.client = self.enter_context(Client(self.addresses, machine=database))
        self.db = self.enter_context(closing(database.connect(timeout=HANG_S, isolation_level=None)))
        self.background = self.enter_context(ThreadPoolExecutor(1))
        self.check_nodes()

    def check_nodes(self):
        """Wait for the snapshots and backups, and until all nodes have applied everything."""
        while self.jobs:
            self.jobs.pop().result()
        client = self.client
        leader = eventually_in_thread(
            "all nodes run", lambda: settled_leader(client.wait(client.statuses), self.addresses)
        )
        assert leader.stopping is None, "a load balancer would send it no reads"

    def write(self, text, *parameters):
        """Return the number of changed rows, which is 0 after a refusal."""
        try:
            return self.db.execute(text, parameters).rowcount
        except sqlite3.OperationalError as error:
            if error.sqlite_errorname != "SQLITE_FULL":
                raise
            sys.stderr.write(f"{text:.30}: {error}\n")
            self.refusals += 1
            return 0

    def leave_free(self, free_bytes):
        """Let another file fill each disk but for this much."""
        for id in self.addresses:
            (other := self.folder / str(id) / "other").unlink(missing_ok=True)
            other.write_bytes(bytes(shutil.disk_usage(other.parent).free - free_bytes))

    def check_rows(self):
        assert self.db.execute("SELECT count(*) FROM files").fetchall() == [(self.rows,)]

    def _content(self):
        return self.rng.randbytes(self.rng.randrange(1, min(self.unit // 3, 900_000)))

    def small(self):
        self.rows += self.write("INSERT INTO files (content) VALUES (?)", self._content())

    def large(self):
        contents = [self._content() for _ in range(self.rng.randrange(5, 30) + 4 * self.unit // MIB)]
        self.db.execute("BEGIN")
        if all(self.write("INSERT INTO files (content) VALUES (?)", each) for each in contents):
            self.rows += len(contents) * bool(self.write("COMMIT"))
        self.db.rollback()

    def update(self):
        row = self.rng.randint(0, self.rows)
        self.write(
            "UPDATE files SET content = substr(?, 1, length(content)) WHERE rowid = ?", self._content(), row
        )

    def rewrite(self):
        self.write("UPDATE files SET content = randomblob(length(content))")

    def migration(self):
        self.write(f"ALTER TABLE files ADD COLUMN c{self.rng.getrandbits(32)}")
        self.write("CREATE TABLE IF NOT EXISTS copy AS SELECT content FROM files")
        self.write("DROP TABLE IF EXISTS copy")

    def snapshot(self):
        def take():
            for id in self.addresses:
                with suppress(SnapshotFailed):
                    self.client.wait(self.client.snapshot, id, timeout_s=HANG_S)

        self.jobs.append(self.background.submit(take))

    def backup(self):
        file, id = self.folder / f"{self.rng.getrandbits(32)}.backup", self.rng.randint(1, 3)
        # The first node of the list supplies the backup.
        self.totora("backup", file, ids=[id, *self.addresses.keys() - {id}])
        file.unlink()

    def totora(self, *arguments, ids=(1, 2, 3)):
        nodes = ",".join("{}={}:{}".format(id, *self.addresses[id]) for id in ids)
        options = "--nodes", nodes, "--timeout", str(HANG_S)
        subprocess.run([sys.executable, "-m", "totora.cli", *arguments, *options], check=True)

    def delete(self, count):
        largest = "SELECT rowid FROM files ORDER BY length(content) DESC LIMIT ?"
        assert self.write(f"DELETE FROM files WHERE rowid IN ({largest})", count) == count, "deletes pass"
        self.rows -= count

    def rows_fit_three_times(self):
        ((size_bytes,),) = self.db.execute("SELECT total(length(content)) FROM files")
        return all(3 * size_bytes < shutil.disk_usage(self.folder / str(id)).free for id in self.addresses)


def remove_large_table(cluster, statement, remedy):
    """Remove 8 MiB of rows on disks with 5 MiB free: in batches, or at once as soon as other files have made room."""
    for _ in range(8):
        cluster.rows += cluster.write("INSERT INTO files VALUES " + ", ".join(["(zeroblob(10000))"] * 100))
    assert cluster.rows == 800
    # A restart empties the WAL, whose allocated space the statement would otherwise reuse.
    cluster.close()
    cluster.start()
    cluster.leave_free(free_bytes := 5 * MIB)
    cluster.write(statement)
    assert cluster.refusals == 1
    cluster.check_rows()
    cluster.check_nodes()
    if remedy == "batches":
        while cluster.rows > 50:
            cluster.delete(50)
        cluster.write(statement)
        assert cluster.refusals == 1
    else:
        # The first attempt that the leader accepts leaves the followers the least room.
        while cluster.refusals:
            free_bytes += MIB // 2
            assert free_bytes < 16 * MIB
            cluster.leave_free(free_bytes)
            cluster.refusals = 0
            cluster.write(statement)
    cluster.check_nodes()
    remains = "sqlite_master WHERE name = 'files'" if statement.startswith("DROP") else "files"
    assert cluster.db.execute(f"SELECT * FROM {remains}").fetchall() == []


def main(folder, mix, seed, unit=MIB):
    rng = random.Random(seed)
    with Cluster(Path(folder), rng, int(unit), size_units=48 if mix in REMOVALS else None) as cluster:
        cluster.start()
        cluster.db.execute("CREATE TABLE files (content)")
        if mix in REMOVALS:
            remove_large_table(cluster, *REMOVALS[mix])
            return
        while cluster.refusals < REFUSALS:
            (work,) = rng.choices(list(MIXES[mix]), list(MIXES[mix].values()))
            getattr(cluster, work)()
            cluster.check_rows()
        cluster.check_nodes()
        assert cluster.rows >= 10, "a small database fits on a small disk"
        if rng.random() < 0.5:
            cluster.close()
            cluster.start()

        if cluster.db.execute("SELECT 1 FROM sqlite_master WHERE name = 'copy'").fetchall():
            while cluster.write("DELETE FROM copy WHERE rowid IN (SELECT rowid FROM copy LIMIT 3)"):
                pass
        while not cluster.rows_fit_three_times():
            cluster.delete(3)
        for _ in range(2):
            cluster.delete(3)
            cluster.check_nodes()
            cluster.totora("snapshot")
        cluster.refusals = 0
        for _ in range(5):
            cluster.small()
        assert not cluster.refusals, "the remedy has made room"
        cluster.check_rows()
        cluster.check_nodes()


if __name__ == "__main__":
    main(*sys.argv[1:])
