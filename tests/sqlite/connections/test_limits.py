"""Real nodes with little memory meet each limit of connections: just below it, just above it, and at ten times its size."""

import re
import sqlite3
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import HANG_S, eventually_in_thread
from totora import Client
from totora.sqlite import SqlDatabase
from totora.sqlite.connections.leader.turns import STEPS_BYTES_MAX
from totora.sqlite.connections.rows import ENCODED_BYTES_MAX, RESULT_BYTES_MAX
from totora.sqlite.running.checked import ROW_BYTES_MAX
from totora.state.execution.large_records import RECORD_BYTES_MAX

pytestmark = [pytest.mark.release] + [pytest.mark.lacks("the limit of memory of Linux")] * (
    sys.platform != "linux"
)

MEMORY_BYTES = 512 << 20
PIECE = 100_000
UP_TO = "WITH RECURSIVE up(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM up LIMIT {})"

NODE = f"""
import resource, runpy
resource.setrlimit(resource.RLIMIT_DATA, ({MEMORY_BYTES}, {MEMORY_BYTES}))
runpy.run_module("totora.cli", run_name="__main__")
"""


class Limit(NamedTuple):
    """use: gets a connection and a size. error: what a size above the limit causes. slack: what "just" means."""

    size: int
    use: Callable[[sqlite3.Connection, int], object]
    error: str
    slack: int = 2 * PIECE


def in_transaction(use):
    return lambda db, size: (db.execute("BEGIN"), use(db, size))


def select(db, size):
    count = size // (PIECE + 6)  # The encoding of a row needs six more bytes.
    assert sum(1 for _ in db.execute(f"{UP_TO.format(count)} SELECT zeroblob({PIECE}) FROM up")) == count


def returning(db, size):
    db.execute(f"{UP_TO.format(size // PIECE)} INSERT INTO t SELECT n FROM up RETURNING zeroblob({PIECE})")


def inserts(db, size):
    for _ in range(size // PIECE):
        db.execute("INSERT INTO t VALUES (length(?))", [bytes(PIECE)])


def insert_many(db, size):
    db.executemany("INSERT INTO t VALUES (length(?))", [[bytes(PIECE)]] * (size // PIECE))


def listed(size):
    return ",".join([f"('{'x' * 995}')"] * (size // 1_000))


LIMITS = {
    "result": Limit(RESULT_BYTES_MAX, select, "a result holds"),
    "result in a transaction": Limit(RESULT_BYTES_MAX, in_transaction(select), "a result holds"),
    "row of a large result": Limit(
        ENCODED_BYTES_MAX,
        lambda db, size: db.execute(
            f"{UP_TO.format(3)} SELECT printf('%.*c', ?, 'é'), zeroblob(?) FROM up", [size // 4, size // 2]
        ),
        "a row of a result holds|too big",
    ),
    "result of one value": Limit(
        ENCODED_BYTES_MAX, lambda db, size: db.execute("SELECT zeroblob(?)", [size]), "a result holds|too big"
    ),
    "returning": Limit(ENCODED_BYTES_MAX, returning, "a result holds"),
    "parameter": Limit(
        ENCODED_BYTES_MAX, lambda db, size: db.execute("SELECT length(?)", [bytes(size)]), "a message holds"
    ),
    "text": Limit(
        ENCODED_BYTES_MAX, lambda db, size: db.execute(f"SELECT length('{'x' * size}')"), "a message holds"
    ),
    "record": Limit(RECORD_BYTES_MAX, inserts, "a record holds"),
    "record of executemany": Limit(RECORD_BYTES_MAX, insert_many, "a record holds"),
    "record of one text": Limit(
        ENCODED_BYTES_MAX,
        lambda db, size: db.execute(f"INSERT INTO t VALUES {listed(size)}"),
        "a message holds",
    ),
    "row": Limit(
        ROW_BYTES_MAX, lambda db, size: db.execute("INSERT INTO t VALUES (zeroblob(?))", [size]), "too big"
    ),
    "variables": Limit(
        32_766,
        lambda db, size: db.execute(f"SELECT 1 IN ({','.join('?' * size)})", [0] * size),
        "too many SQL variables",
        1,
    ),
    "columns": Limit(
        1_999, lambda db, size: db.execute(f"SELECT {','.join('1' * size)}"), "too many columns", 1
    ),
    "depth": Limit(1_000, lambda db, size: db.execute(f"SELECT {'+'.join('1' * size)}"), "too large", 1),
}


@contextmanager
def cluster(folder, *options, on_start=lambda pids: None):
    """Yields a function that connects, and one that checks that the cluster still serves."""
    addresses = free_addresses(3)
    nodes = ",".join(f"{id}={host}:{port}" for id, (host, port) in addresses.items())

    def connect(*, is_other=False, **options):
        return closing((other if is_other else database).connect(timeout=HANG_S, **options))

    def require_service():
        with connect(is_other=True, isolation_level=None) as db:
            db.execute("DELETE FROM t")
            assert db.execute("SELECT count(*) FROM t").fetchall() == [(0,)]
        for id in addresses:
            processes.assert_running(id)

    with (
        Processes(folder) as processes,
        Client(addresses, machine=(database := SqlDatabase())),
        Client(addresses, machine=(other := SqlDatabase())),
    ):
        for id in addresses:
            words = ("run", "totora.sqlite.default:service", "--id", str(id), "--nodes", nodes, *options)
            processes.start(id, [sys.executable, "-c", NODE, *words, "--data", str(folder / str(id))])
        with connect() as db:
            db.execute("CREATE TABLE t (a)")
        on_start(processes.pids)
        yield connect, require_service


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("limits"), "--command-timeout=900") as functions:
        yield functions


@pytest.mark.parametrize("name", LIMITS)
def test_limit_of_a_size_costs_only_its_own_client(nodes, name):
    (connect, require_service), limit = nodes, LIMITS[name]
    with connect() as db, db:
        limit.use(db, limit.size - limit.slack)
    require_service()
    for size in limit.size + limit.slack, 10 * limit.size:
        with pytest.raises(sqlite3.Error, match=limit.error), connect() as db, db:
            limit.use(db, size)
        require_service()


def test_nodes_hold_the_largest_transaction_only_once(tmp_path):
    """`pytest -s` prints the figures of the guide. That of the client is right only if no other test ran before."""
    pids, count = ["self"], RECORD_BYTES_MAX // 2_030

    def peaks():
        texts = (Path(f"/proc/{pid}/status").read_text() for pid in pids)
        return [int(re.search(r"VmHWM:\s*(\d+)", text)[1]) << 10 for text in texts]

    with cluster(tmp_path, "--command-timeout", "600", on_start=pids.extend) as (connect, _), connect() as db:
        before = peaks()
        with db:
            db.executemany("INSERT INTO t VALUES (?)", ([f"{n:2000}"] for n in range(count)))
        for file in (tmp_path / f"{id}/machine/state.sqlite" for id in (1, 2, 3)):
            eventually_in_thread("it has the rows", lambda file=file: file.stat().st_size >= 2_000 * count)
        client, *nodes = (after - each for after, each in zip(peaks(), before, strict=True))
    sys.stdout.write(f"MB more memory: client {client // 10**6}, nodes {[each // 10**6 for each in nodes]}\n")
    assert max(nodes) < 2 * RECORD_BYTES_MAX, "the second half is for the caches of SQLite and the log"


def test_row_that_exceeds_the_memory_costs_only_its_own_client(nodes):
    connect, require_service = nodes
    for first in "SELECT 1", "BEGIN":
        with connect() as db, pytest.raises(sqlite3.OperationalError, match="more memory"):
            db.execute(first).execute(f"SELECT {', '.join(20 * ['zeroblob(30000000)'])}")
        require_service()


def test_long_statements_do_not_add_up_in_the_caches_of_nodes(nodes):
    connect, require_service = nodes
    for number in range(30):
        with connect() as db, db:
            db.execute(f"INSERT INTO t VALUES (length('{'x' * 7_000_000}') + {number})")
    require_service()


@pytest.mark.parametrize("factor", [0.9, 1.1, 10])
def test_waiting_statements_cost_only_their_own_clients(nodes, factor):
    (connect, require_service), value = nodes, bytes(4 << 20)

    def write():
        with connect() as db, db:
            db.execute("INSERT INTO t VALUES (length(?))", [value])

    count = int(factor * STEPS_BYTES_MAX / len(value))
    with ThreadPoolExecutor(count) as threads:
        with connect(is_other=True) as holder:
            holder.execute("BEGIN IMMEDIATE").execute("SELECT 1")
            writes = [threads.submit(write) for _ in range(count)]
            if factor > 1:
                eventually_in_thread(
                    "one is refused",
                    lambda: (
                        holder.execute("SELECT 1")
                        and any(each.done() and each.exception() for each in writes)
                    ),
                )
        errors = [error for each in writes if (error := each.exception())]
    assert all(isinstance(each, sqlite3.OperationalError) for each in errors)
    assert bool(errors) == (factor > 1)
    require_service()
