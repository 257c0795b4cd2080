"""Takes one resource from the leader's host, and waits until all kinds of writes succeed again.

`test_host_shortages.py` runs this program in a mount namespace of its own. Each node is a process with two file systems,
for its data and for its temporary files.
"""

import asyncio
import os
import resource
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
from ast import literal_eval
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from support.ports import free_addresses
from support.settling import settled_leader
from support.waiting import HANG_S, eventually_in_thread
from totora import Client, Node, RaftError, Settings
from totora.raft.client.diagnosis import diagnose
from totora.raft.node.health.space import LOW_SAMPLES
from totora.sqlite import SqlDatabase
from totora.sqlite.disk import temporary_files

MIB = 1 << 20
SETTINGS = Settings(segment_bytes=2 * MIB, snapshot_bytes=2 * MIB, election_min_s=2, election_max_s=3)
ROUNDS = 8
"""This many large writes need new segments and snapshots."""

ROWS = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {}) SELECT 0, zeroblob(2000) FROM n"
)
UPDATE = "UPDATE counters SET n = n + 1"
"""SQLite needs a temporary file to be able to undo this statement."""
SORT = "SELECT count(*) FROM (SELECT DISTINCT rowid + 1, hex(hex(hex(hex(hex(padding))))) FROM counters)"


class Last:
    value = b""

    def apply(self, command: bytes) -> None:
        self.value = command

    def query(self, _: int) -> int:
        return len(self.value)

    def snapshot(self):
        return iter([self.value])

    def restore(self, parts):
        self.value = b"".join(parts)


def options_of(kind):
    return (
        {"entry_type": bytes} if kind == "log" else {"machine": Last() if kind == "memory" else SqlDatabase()}
    )


async def serve(kind, id, addresses, data_dir):
    # The limit of processes does not apply to root. But no system starts a thread with such a stack.
    signal.signal(signal.SIGUSR1, lambda *_: threading.stack_size(1 << 60))
    temporary_files.CAN_MOVE = kind != "old_sql"
    options = options_of(kind)
    async with Node(
        int(id), literal_eval(addresses), data_dir=data_dir, settings=SETTINGS, **options
    ) as node:
        await node.stopped()


def run(*command):
    subprocess.run(command, check=True)


def remount(disk, options):
    run("mount", "--options-mode=ignore", "-o", f"remount,{options}", disk)


def leave_free(disk, free_bytes):
    (disk / "filler").write_bytes(b"A tmpfs with the size 0 has no limit.")
    remount(disk, f"size={shutil.disk_usage(disk).used + free_bytes}")


class Host:
    def __init__(self, folder, kind, id, addresses, has_ext4):
        self.disk, self.system = folder / f"data{id}", folder / f"system{id}"
        for each in self.disk, self.system:
            each.mkdir()
            run("mount", "-t", "tmpfs", "-o", "size=500m", "none", each)
        if has_ext4:  # A tmpfs cannot become read-only while its files are open.
            run("mkfs.ext4", "-q", self.system / "image", "200m")
            run("mount", "-o", "loop,errors=remount-ro", self.system / "image", self.disk)
        self.temporary = self.system / "tmp"
        self.temporary.mkdir()
        # Without its capabilities, root must obey permissions too.
        prefix = "setpriv", "--bounding-set=-all", "--inh-caps=-all", "--pdeathsig=KILL"
        arguments = "serve", kind, str(id), repr(addresses), self.disk / "data"
        environment = os.environ | dict.fromkeys(("TMPDIR", "SQLITE_TMPDIR"), str(self.temporary))
        self.process = subprocess.Popen(
            [*prefix, sys.executable, "-m", __spec__.name, *arguments], env=environment
        )

    def close(self):
        self.process.kill()
        self.process.wait()

    def _limit(self, kind, value):
        resource.prlimit(self.process.pid, kind, (value, value))

    def take(self, lack):
        process = Path("/proc", str(self.process.pid))
        match lack:
            case "bytes" | "reserve" | "few_bytes":
                leave_free(self.disk, {"bytes": 0, "reserve": 3 * MIB, "few_bytes": 12 * MIB}[lack])
            case "inodes":
                found = os.statvfs(self.disk)
                remount(self.disk, f"nr_inodes={found.f_files - found.f_ffree}")
            case "temporary_space":
                leave_free(self.system, 0)
            case "temporary_directory":
                shutil.rmtree(self.temporary)
            case "descriptors":
                used = {int(each.name) for each in (process / "fd").iterdir()}
                self._limit(resource.RLIMIT_NOFILE, min(set(range(len(used) + 1)) - used))
            case "threads":
                self.process.send_signal(signal.SIGUSR1)
            case "address_space":
                pages = int((process / "statm").read_text().split()[0])
                self._limit(resource.RLIMIT_AS, pages * resource.getpagesize())
            case "file_size":
                self._limit(resource.RLIMIT_FSIZE, MIB)
            case "writable_disk":
                remount(self.disk, "abort")
            case _:
                assert lack == "permissions"
                run("chmod", "-R", "a-w", self.disk / "data")


class Writer(ExitStack):
    def __init__(self, kind, addresses):
        super().__init__()
        self._kind, self._options = kind, options_of(kind)
        self.client = self.enter_context(Client(addresses, **self._options))

    def sql(self, text, *parameters, timeout_s=HANG_S):
        with closing(self._options["machine"].connect(timeout=timeout_s, isolation_level=None)) as db:
            return db.execute(text, parameters).fetchall()

    def write(self, size_bytes):
        if "sql" in self._kind:
            self.sql("INSERT INTO files VALUES (?)", bytes(size_bytes), timeout_s=5)
        else:
            send = self.client.propose if self._kind == "log" else self.client.apply
            self.client.wait(send, bytes(size_bytes), timeout_s=5)


def error_of(work):
    try:
        work()
    except (RaftError, sqlite3.Error, MemoryError) as error:
        sys.stderr.write(f"{error!r}\n")
        return repr(error)
    return ""


def repeat_until_done(work):
    eventually_in_thread(f"{work} succeeds", lambda: not error_of(work), every_s=0.3)


class Cluster(ExitStack):
    def start(self, folder, kind, has_ext4):
        self.kind, self.addresses = kind, free_addresses(3)
        self.hosts = {
            id: self.enter_context(closing(Host(folder, kind, id, self.addresses, has_ext4)))
            for id in self.addresses
        }
        self.writer = self.enter_context(Writer(kind, self.addresses))
        self.leader()
        if "sql" in kind:
            self.writer.sql("CREATE TABLE files (content)")
            self.writer.sql("CREATE TABLE counters (n NOT NULL, padding)")
            self.writer.sql(f"INSERT INTO counters {ROWS.format(300)}")

    def leader(self):
        """Wait until all nodes run and have applied everything, and return the leader's host."""
        statuses = partial(self.writer.client.wait, self.writer.client.statuses)
        status = eventually_in_thread(
            "all nodes run", lambda: settled_leader(statuses(), self.addresses), every_s=0.1
        )
        return self.hosts[status.id]

    def _write_as_new_client(self):
        with Writer(self.kind, self.addresses) as writer:
            writer.write(100)

    def leader_lacks(self, lack):
        (leader := self.leader()).take(lack)
        large = partial(self.writer.write, 900_000)
        # With few bytes, a leader may stay and refuse the large writes.
        works = [partial(error_of, large) if lack == "few_bytes" else large]
        works += partial(self.writer.write, 100), self._write_as_new_client
        if "sql" in self.kind:
            works.append(partial(self.writer.sql, UPDATE, timeout_s=5))
        for work in works * ROUNDS:
            repeat_until_done(work)
        assert all(host.process.poll() is None for host in self.hosts.values() if host is not leader)

    def temporary_directories_fill(self, statement):
        """All directories keep enough for a small file, but not for the statement."""
        self.leader()
        for host in self.hosts.values():
            leave_free(host.system, 300_000)
        work = partial(self.writer.sql, {"update": UPDATE, "sort": SORT}[statement])
        error = error_of(work)
        assert any(str(host.temporary) in error for host in self.hosts.values())
        for _ in range(6):  # A leader that used another directory could stop the followers.
            threading.Event().wait(1)
            assert error_of(work)
        for host in self.hosts.values():
            leave_free(host.system, 30 * MIB)
        work()
        self.leader()

    def temporary_directory_of_leader_fills(self, lack):
        """The former leader applies the statement that it has refused."""
        leader, update = self.leader(), partial(self.writer.sql, UPDATE)
        if lack == "inodes":
            found = os.statvfs(leader.system)
            remount(leader.system, f"nr_inodes={found.f_files - found.f_ffree}")
        else:
            leave_free(leader.system, 0)
        error = error_of(update)
        assert str(leader.temporary) in error
        assert str(leader.disk) in error
        repeat_until_done(update)
        assert self.leader() is not leader

    def leader_cannot_sort(self, _):
        """Small writes need no temporary file, so only reads fail."""
        leader, sort, client = self.leader(), partial(self.writer.sql, SORT), self.writer.client

        def reports():
            return [line for line in diagnose(client.wait(client.statuses)) if "temporary directory" in line]

        leave_free(leader.system, 0)
        (line,) = eventually_in_thread("the status has the fault", reports, every_s=0.3)
        assert str(leader.temporary) in line
        threading.Event().wait(LOW_SAMPLES + 3)
        assert self.leader() is leader, "a directory that nothing needs is no reason for a handover"
        assert str(leader.temporary) in error_of(sort)
        eventually_in_thread("another node leads", lambda: self.leader() is not leader, every_s=0.3)
        repeat_until_done(sort)
        leave_free(leader.system, 30 * MIB)
        eventually_in_thread("the fault ends", lambda: not reports(), every_s=0.3)

    def followers_lack_temporary_space(self, free_mib):
        """The statement fills the directory, and frees it again when it fails."""
        leader = self.leader()
        for host in set(self.hosts.values()) - {leader}:
            leave_free(host.system, int(free_mib) * MIB)
        self.writer.sql(f"INSERT INTO counters {ROWS.format(12_000)} ORDER BY -i")
        self.leader()


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        asyncio.run(serve(*sys.argv[2:]))
    else:
        scenario, folder, kind, argument = sys.argv[1:]
        with Cluster() as cluster:
            cluster.start(Path(folder), kind, has_ext4=argument == "writable_disk")
            getattr(cluster, scenario)(argument)
