"""A single node and its client, which read one row beside many other tables, for `bench.schema_size`.

Its argument is a JSON object with `tables` and `data`. It answers each line of JSON on stdin with the processor time
of one SELECT, or of one transaction.
"""

from __future__ import annotations

import json
import sqlite3
import sys
import time
from contextlib import closing
from typing import Final

from bench.harness.cluster import ANSWER_S
from support.ports import free_addresses
from totora import Node
from totora.sqlite import SqlDatabase

COLUMNS: Final = "id INTEGER PRIMARY KEY AUTOINCREMENT" + "".join(f", c{n} varchar(200)" for n in range(12))
SELECT: Final = "SELECT id FROM t0 WHERE id = 1"
SELECTS: Final = 30


def _select_s(db: sqlite3.Connection) -> float:
    db.execute("BEGIN IMMEDIATE")
    db.execute(SELECT).fetchall()
    began_s = time.process_time()
    for _ in range(SELECTS):
        db.execute(SELECT).fetchall()
    used_s = time.process_time() - began_s
    db.execute("COMMIT")
    return used_s / SELECTS


def _transaction_s(db: sqlite3.Connection) -> float:
    began_s = time.process_time()
    for sql in "BEGIN", SELECT, "COMMIT":
        db.execute(sql).fetchall()
    return time.process_time() - began_s


def main() -> None:
    setup, database = json.loads(sys.argv[1]), SqlDatabase()
    with (
        Node(1, free_addresses(1), machine=database, data_dir=setup["data"]),
        # Django sets `detect_types` too.
        closing(
            database.connect(timeout=ANSWER_S, isolation_level=None, detect_types=sqlite3.PARSE_DECLTYPES)
        ) as db,
    ):
        # On a slow machine, one transaction for all tables would exceed its time limit.
        for n in range(setup["tables"]):
            db.executescript(f"CREATE TABLE t{n} ({COLUMNS}); CREATE INDEX i{n} ON t{n} (c0)")
        db.execute("INSERT INTO t0 (id) VALUES (1)")
        for command in map(json.loads, sys.stdin):
            measure = {"select": _select_s, "transaction": _transaction_s}[command["do"]]
            until_s, used_s = time.monotonic() + command["seconds"], [measure(db)]
            while time.monotonic() < until_s:
                used_s.append(measure(db))
            print(json.dumps({"used_us": round(sum(used_s) / len(used_s) * 1e6)}), flush=True)


if __name__ == "__main__":
    main()
