"""A worker of the shop: a process that makes one blocking call at a time.

Its argument is a JSON object with `system`, `ports`, `customers`, `folder` and optionally `nodes`.
It answers each line of JSON on stdin.
"""

import json
import os
import random
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

from bench.systems.shop.dqlite import Dqlite
from bench.systems.shop.orm import Django
from bench.systems.shop.rqlite import READ_LEVELS, Rqlite
from bench.systems.shop.sql import Procedures, Statements
from bench.systems.shop.sqlite_apply import Apply
from bench.systems.shop.sqlite_nodes import MACHINES, machine_of
from bench.systems.shop.workload import CALLS, Client, arguments_of, broken_invariants, check_answer
from support.ports import HOST

RECORDS: Final = ("dataclasses", "pydantic")
"""The systems that run on transactional classes."""
RIVALS: Final = {"Django": Django, "psycopg": Statements, "procedures": Procedures}
"""Those that run on PostgreSQL, each in a database with its name."""


def _client(setup: dict[str, Any]) -> Client:
    system, ports = setup["system"], setup["ports"]
    if system in RIVALS:
        return RIVALS[system](ports[0], system)
    if system == "dqlite":
        return Dqlite(ports[0], Path(setup["folder"]))
    if system in READ_LEVELS:
        return Rqlite(ports, READ_LEVELS[system])
    nodes = setup.get("nodes") or ",".join(f"{id}={HOST}:{port}" for id, port in enumerate(ports, 1))
    os.environ["TOTORA_NODES"] = nodes
    if system == "methods":
        from bench.systems.shop.sqlite_methods import Methods

        return Methods()
    if system in MACHINES:
        return Apply(nodes, machine_of(system))
    from bench.systems.shop.state import Totora

    return Totora()


def _run(client: Client, customers: int, calls: list[str], seconds: float) -> dict[str, object]:
    times_s, done = list[float](), Counter[str]()
    began_s, cpu_s = time.perf_counter(), time.process_time()
    while not times_s or time.perf_counter() < began_s + seconds:
        arguments, sent_s = arguments_of(call := random.choice(calls), customers), time.perf_counter()
        try:
            answer = getattr(client, call)(*arguments)
        except KeyError:
            answer = None
        times_s.append(time.perf_counter() - sent_s)
        check_answer(call, arguments, answer, done)
    used = {"began_s": began_s, "ended_s": time.perf_counter(), "cpu_s": time.process_time() - cpu_s}
    return {"times_s": times_s, "done": done, **used}


def main() -> None:
    setup = json.loads(sys.argv[1])
    client, customers = _client(setup), setup["customers"]
    for command in map(json.loads, sys.stdin):
        answer: dict[str, object] = {}
        if command["do"] == "load":
            client.load(customers)
        elif command["do"] == "check":
            answer["broken"] = broken_invariants(client.total, customers, Counter(command["done"]))
        elif command["do"] == "report":
            answer = _run(client, customers, ["report"], command["seconds"])
        else:
            answer = _run(client, customers, CALLS[command["do"]], command["seconds"])
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
