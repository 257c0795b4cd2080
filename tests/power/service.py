"""The program of the nodes, and its client. Each write stores an item and counts it, so a lost or repeated part shows.

    python -m tests.power.service read                       print the keys and their count
    python -m tests.power.service write COUNT BYTES PADDING  print the key of each write once it is acknowledged

POWER_STATE chooses the kind of state, and POWER_RELEASE=2 adds a migration.
"""

import json
import os
import random
import sqlite3
import sys
import time
from contextlib import closing, suppress

from support.waiting import HANG_S
from totora import RaftError, Service, Settings, SqliteMachine, command, query
from totora.sqlite import SqlDatabase

SETTINGS = Settings(election_min_s=0.5, election_max_s=1.0, request_timeout_s=HANG_S, segment_bytes=1 << 16)
"""The segments are small, so that the log often begins a new one, and a snapshot lets it remove some."""
PAUSE_S = 0.05
COUNTERS = 64
"""Each counter has a page of its own, so their sum shows a file that mixes pages of different ages."""
TABLES = f"""
    CREATE TABLE items (key TEXT PRIMARY KEY, body, padding);
    CREATE TABLE counters (id INTEGER PRIMARY KEY, n, padding);
    INSERT INTO counters VALUES {", ".join(f"({id}, 0, zeroblob(2500))" for id in range(COUNTERS))};
"""
MIGRATIONS = {2: "CREATE INDEX sizes ON items (length(body)); CREATE TABLE copies AS SELECT * FROM items"}


def insert(db, key, body, padding_bytes):
    """Store and count an item. Its padding fills SQLite's files, but not the log."""
    db.execute("INSERT INTO items VALUES (?, ?, printf('%.*c', ?, 'x'))", (key, body, padding_bytes))
    db.execute("UPDATE counters SET n = n + 1 WHERE id = ?", (int(key, 16) % COUNTERS,))


def select(db):
    ((keys, count),) = db.execute("SELECT (SELECT json_group_array(key) FROM items), sum(n) FROM counters")
    return json.loads(keys), count


class Methods(SqliteMachine):
    tables = TABLES
    migrations = MIGRATIONS if os.environ.get("POWER_RELEASE") == "2" else {}

    @command
    def put(self, key: str, body: bytes, padding_bytes: int) -> None:
        insert(self.db, key, body, padding_bytes)

    @query
    def read(self) -> tuple[list[str], int]:
        return select(self.db)


class Connections(SqlDatabase):
    tables = TABLES


class Memory:
    def __init__(self):
        self.keys = []

    def apply(self, item: tuple[str, bytes]) -> None:
        self.keys.append(item[0])

    def query(self, _: None) -> tuple[list[str], int]:
        return sorted(set(self.keys)), len(self.keys)

    def snapshot(self):
        return iter([json.dumps(self.keys).encode()])

    def restore(self, parts):
        self.keys = json.loads(b"".join(parts))


machine = {"sql": Connections, "methods": Methods, "memory": Memory}[os.environ["POWER_STATE"]]()
service = Service(machine=machine, settings=SETTINGS)


def put(key, body, padding_bytes):
    match machine:
        case Connections():
            with closing(machine.connect(timeout=HANG_S)) as db, db:
                insert(db, key, body, padding_bytes)
        case Methods():
            machine.put.wait(key, body, padding_bytes)
        case Memory():
            service.wait(service.apply, (key, body))


def read():
    match machine:
        case Connections():
            with closing(machine.connect(timeout=HANG_S)) as db:
                return select(db)
        case Methods():
            return machine.read.wait()
        case Memory():
            return service.wait(service.query, None)


def write(count, body_bytes, padding_bytes):
    while count:
        key = random.randbytes(8).hex()
        # A write may fail while the leader changes. It is then not acknowledged, so it may take effect or not.
        with suppress(sqlite3.OperationalError, RaftError):
            put(key, random.randbytes(body_bytes), padding_bytes)
            os.write(sys.stdout.fileno(), f"{key}\n".encode())
            count -= 1
        time.sleep(PAUSE_S)


if __name__ == "__main__":
    if sys.argv[1] == "read":
        json.dump(read(), sys.stdout)
    else:
        write(*map(int, sys.argv[2:]))
