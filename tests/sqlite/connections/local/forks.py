"""Prints how a worker has opened the files of its node, and whether its children read them."""

import asyncio
import os
from pathlib import Path

from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from support.waiting import HANG_S, eventually_in_thread
from totora.sqlite.connections.local import node_socket
from totora.sqlite.connections.local.freshness import Request
from totora.sqlite.connections.local.pool import POOL
from totora.sqlite.default import connect

node_socket.ANSWER_S = 60
engine = create_async_engine("sqlite+totora://?read=local&timeout=60")
"""A child inherits the connection in its pool, but not the thread of that connection."""


async def read_in_task():
    async with asyncio.timeout(HANG_S), engine.connect() as db:
        return await db.scalar(text("SELECT * FROM t"))


def reads_locally():
    db = connect(read="local", timeout=60)
    assert [db.execute("SELECT * FROM t").fetchall() for _ in range(2)] == [[(1,)]] * 2
    assert asyncio.run(read_in_task()) == 1
    return bool(POOL._idle)


def child_reads_locally():
    if not (child := os.fork()):
        os._exit(10 + reads_locally())
    return {10: False, 11: True}[os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])]


if __name__ == "__main__":
    db = connect(read="local", timeout=60)
    db.execute("CREATE TABLE t AS SELECT 1")
    eventually_in_thread("reads are local", reads_locally)
    mapped = [
        line.split()[1] for line in Path("/proc/self/maps").read_text().splitlines() if "state.sqlite" in line
    ]
    between_reads = child_reads_locally()
    db.follow_requests(lambda request=Request(uses_snapshots=True): request)  # noqa: B008
    db.execute("BEGIN").execute("SELECT * FROM t")
    print("found:", mapped, between_reads, child_reads_locally(), reads_locally())  # noqa: T201
