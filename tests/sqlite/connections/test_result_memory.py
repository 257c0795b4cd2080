"""A large result costs a real node and its client little memory, and leaves the space that the log needs."""

import os
import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import HANG_S
from tests.machinery.nodes import QUICK
from totora import Node
from totora.raft.system.files import SPARE_BYTES_MAX
from totora.sqlite import SqlDatabase

pytestmark = [pytest.mark.release] + [pytest.mark.lacks("the /proc of Linux")] * (sys.platform != "linux")

GROWTH_BYTES_MAX = 64_000_000

BEGINNING = """
import asyncio, sqlite3, sys
from pathlib import Path
from totora.sqlite.default import connect
ROWS = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {}) SELECT i, zeroblob({}) FROM n"
TIMEOUT, COUNT, WIDTH = map(int, sys.argv[1:])
"""
END = """
for rows, width in (1, 1), (COUNT, WIDTH):
    assert count(ROWS.format(rows, width)) in (rows, None)
    print(Path("/proc/self/status").read_text(), file=sys.stderr)
"""
PROGRAMS = {
    "read": "def count(text): return sum(1 for _ in connect(timeout=TIMEOUT).execute(text))",
    "transaction with types": """
def count(text):
    with connect(timeout=TIMEOUT, detect_types=sqlite3.PARSE_DECLTYPES) as db:
        return sum(1 for _ in db.execute("BEGIN IMMEDIATE").execute(text))
""",
    **{
        name: f"""
from totora.sqlite.connections.local.freshness import Request
from totora.sqlite.connections.local.pool import POOL
def count(text):
    with connect(timeout=TIMEOUT, detect_types=sqlite3.PARSE_DECLTYPES, read="local") as db:
        db.follow_requests(lambda request=Request(uses_snapshots=True): request)
        while not POOL._idle:
            db.execute("SELECT 1")
        db.execute("{first}")
        # A statement takes a shorter way once it has returned few rows.
        return [sum(1 for _ in db.execute(text + " LIMIT ?", [limit])) for limit in (1, -1)][-1]
"""
        for name, first in (("local read", "SELECT 1"), ("local snapshot", "BEGIN"))
    },
    "asyncio": """
import sqlalchemy.ext.asyncio
async def stream(text):
    engine = sqlalchemy.ext.asyncio.create_async_engine(f"sqlite+totora://?timeout={TIMEOUT}")
    async with engine.connect() as db:
        return sum([len(rows) async for rows in (await db.stream(sqlalchemy.text(text))).partitions(100)])
def count(text): return asyncio.run(stream(text))
""",
    **{
        name: f"""
from totora.cli.commands import totora
def count(text): totora(["sql", *{flags}, f"--timeout={{TIMEOUT}}", text], standalone_mode=False)
"""
        for name, flags in (("table", []), ("json", ["--json", "--write"]))
    },
}


def peaks_in(status):
    return [int(each) << 10 for each in re.findall(r"VmHWM:\s*(\d+)", status)]


@pytest.mark.parametrize(
    ("program", "count", "width"),
    [
        *((name, 50_000, 2_000) for name in PROGRAMS),
        ("read", 1_000_000, 10),
        ("read", 900_000, 10),  # These two fit into a message.
        ("transaction with types", 250_000, 30),
        *((name, count, 0) for name in ("local read", "local snapshot") for count in (600_000, 2_200_000)),
        ("read", 10, 16_000_000),
        ("transaction with types", 40, 4_000_000),
    ],
)
def test_memory_does_not_grow_with_a_result(program, count, width, tmp_path):
    def run(count, width):
        sizes = map(str, (int(HANG_S), count, width))
        ended = subprocess.run(
            [sys.executable, "-c", BEGINNING + PROGRAMS[program] + END, *sizes],
            env={**os.environ, "TOTORA_NODES": nodes, "TOTORA_LOCAL_DATA": str(tmp_path / "1")},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            timeout=4 * HANG_S,
            check=False,
        )
        assert ended.returncode == 0, ended.stderr
        return *peaks_in(ended.stderr), *peaks_in(Path(f"/proc/{node.pid}/status").read_text())

    nodes = "1={}:{}".format(*free_addresses(1)[1])
    with Processes(tmp_path) as processes:
        words = (
            "run",
            "totora.sqlite.default:service",
            "--id=1",
            f"--nodes={nodes}",
            f"--data={tmp_path / '1'}",
        )
        node = processes.start(1, [sys.executable, "-m", "totora.cli", *words])
        *_, node_before = run(1, 1)
        client_before, client_after, node_after = run(count, width)
    growth = {"client": client_after - client_before, "node": node_after - node_before}
    assert max(growth.values()) <= GROWTH_BYTES_MAX, growth


def test_result_leaves_room_for_the_next_snapshot(tmp_path, monkeypatch):
    text = "SELECT a FROM t UNION ALL SELECT a FROM t"
    with (
        Node(1, free_addresses(1), machine=(database := SqlDatabase()), data_dir=tmp_path, settings=QUICK),
        closing(database.connect(timeout=HANG_S, isolation_level=None)) as db,
    ):
        db.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (zeroblob(9000000))")
        disk = SimpleNamespace(total=1 << 40, free=SPARE_BYTES_MAX + 10_000_000)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)
        with pytest.raises(sqlite3.OperationalError, match=r"at the node, .* must stay free"):
            db.execute(text)
        disk.free += 100_000_000
        assert len(db.execute(text).fetchall()) == 2
