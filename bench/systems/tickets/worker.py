"""A worker of the ticket office: a process that makes one blocking call at a time.

Its argument is a JSON object with `system`, `ports` and `folder`. It answers each line of JSON on stdin, like a
worker of the shop.
"""

import json
import os
import random
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final
from uuid import uuid4

from bench.systems.tickets.methods import EVENTS, SEATS, tickets
from support.ports import HOST

TIMEOUT_S: Final = 20
"""How long a statement of SQLite or totora waits for other writers. On a slow machine, the default would end a run."""
URLS: Final = {
    "connection": f"sqlite+totora://?timeout={TIMEOUT_S}",
    "immediate": f"sqlite+totora://?timeout={TIMEOUT_S}",
    "file": f"sqlite:///{{folder}}/db?timeout={TIMEOUT_S}",
    "PostgreSQL": "postgresql+psycopg://postgres@{host}:{port}/postgres?sslmode=disable",
}
LONG_CALLS: Final = {"100 statements": 100, "1,000 statements": 1_000}


def _function_finder(system: str, ports: list[int], folder: str) -> Callable[[str], Any]:
    """It returns the function for a call, for `load` or for `totals`."""
    os.environ["TOTORA_NODES"] = ",".join(f"{id}={HOST}:{port}" for id, port in enumerate(ports, 1))
    if system == "methods":
        return lambda name: getattr(tickets, name).wait
    from bench.systems.tickets.orm import Orm

    orm = Orm(
        URLS[system].format(host=HOST, port=ports[0], folder=folder), begins_at_once=system == "immediate"
    )
    return partial(getattr, orm)


def _arguments(call: str) -> tuple[object, ...]:
    if call == "read":
        return (random.randrange(EVENTS),)
    return LONG_CALLS.get(call) or random.randrange(EVENTS), uuid4().hex


def _run(function_of: Callable[[str], Any], call: str, seconds: float) -> dict[str, object]:
    function = function_of("rename" if call in LONG_CALLS else call)
    times_s: list[float] = []
    began_s, cpu_s = time.perf_counter(), time.process_time()
    while not times_s or time.perf_counter() < began_s + seconds:
        arguments = _arguments(call)
        sent_s = time.perf_counter()
        function(*arguments)
        times_s.append(time.perf_counter() - sent_s)
    used = {"began_s": began_s, "ended_s": time.perf_counter(), "cpu_s": time.process_time() - cpu_s}
    return {"times_s": times_s, "done": {call: len(times_s)}, **used}


def main() -> None:
    setup = json.loads(sys.argv[1])
    function_of = _function_finder(setup["system"], setup["ports"], setup["folder"])
    for command in map(json.loads, sys.stdin):
        answer: dict[str, object] = {}
        if command["do"] == "load":
            function_of("load")()
        elif command["do"] == "totals":
            free, booked = function_of("totals")()
            answer = {"taken": EVENTS * SEATS - free, "booked": booked}
        else:
            answer = _run(function_of, command["do"], command["seconds"])
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
