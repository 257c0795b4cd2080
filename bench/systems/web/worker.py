"""A web worker: a process that makes one call at a time, blocking or on an event loop.

Its argument is a JSON object with `system`, `ports` and `certificates`. It answers each line of JSON on
stdin with the duration of each call, and its own processor time.
"""

import asyncio
import json
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from functools import partial
from importlib import import_module
from typing import Any, Final, NamedTuple

from bench.systems.web.servers import LEASED, PROGRAMS
from support.ports import HOST
from totora import Leased
from totora.raft.system.loops import new_event_loop

KEYS: Final = [f"key{number}" for number in range(1_000)]

ADD: Final = "insert into counts values (%s, 1) on conflict (key) do update set n = counts.n + 1 returning n"
GET: Final = "select n from counts where key = %s"


class Calls(NamedTuple):
    """The calls `write` and `read` of a system, which take the key of a counter."""

    blocking: dict[str, Callable[[str], object]]
    awaited: dict[str, Callable[[str], Awaitable[object]]]


async def _totora(system: str, ports: list[int], certificates: str | None) -> Calls:
    os.environ["TOTORA_NODES"] = ",".join(f"{id}={HOST}:{port}" for id, port in enumerate(ports, 1))
    if certificates:
        for name, file in (("CERT", "client.pem"), ("KEY", "client.key"), ("CA", "ca.pem")):
            os.environ[f"TOTORA_TLS_{name}"] = f"{certificates}/{file}"
    counters = import_module(PROGRAMS[system]).counters
    get = counters.get.using(read=Leased()) if system == LEASED else counters.get
    return Calls({"write": counters.add.wait, "read": get.wait}, {"write": counters.add, "read": get})


async def _postgresql(ports: list[int], certificates: str | None) -> Calls:
    psycopg = import_module("psycopg")
    tls = {"sslmode": "verify-ca", "sslrootcert": f"{certificates}/ca.pem"}
    options = {"host": HOST, "port": ports[0], "user": "postgres", "autocommit": True}
    options |= tls if certificates else {"sslmode": "disable"}
    blocking, awaited = psycopg.connect(**options), await psycopg.AsyncConnection.connect(**options)

    async def fetch(statement: str, key: str) -> object:
        return await (await awaited.execute(statement, (key,))).fetchone()

    return Calls(
        {
            "write": lambda key: blocking.execute(ADD, (key,)).fetchone(),
            "read": lambda key: blocking.execute(GET, (key,)).fetchone(),
        },
        {"write": lambda key: fetch(ADD, key), "read": lambda key: fetch(GET, key)},
    )


async def _redis(ports: list[int], certificates: str | None) -> Calls:
    options: dict[str, Any] = {"host": HOST, "port": ports[0]}
    if certificates:
        files = {"ssl_certfile": "client.pem", "ssl_keyfile": "client.key", "ssl_ca_certs": "ca.pem"}
        options |= {"ssl": True} | {name: f"{certificates}/{file}" for name, file in files.items()}

    def calls_of(module: str) -> dict[str, Any]:
        client = import_module(module).Redis(**options)
        return {
            "write": lambda key: client.pipeline(transaction=False).incr(key).wait(1, 0).execute(),
            "read": client.get,
        }

    return Calls(calls_of("redis"), calls_of("redis.asyncio"))


CLIENTS: Final[dict[str, Callable[[list[int], str | None], Coroutine[Any, Any, Calls]]]] = {
    **{system: partial(_totora, system) for system in PROGRAMS},
    "PostgreSQL": _postgresql,
    "Redis": _redis,
}


def _timed_keys(seconds: float, times_s: list[float]) -> Iterator[str]:
    """Yield random keys for this long, and at least one. Record how long the caller takes for each."""
    end_s = time.perf_counter() + seconds
    while (began_s := time.perf_counter()) < end_s or not times_s:
        yield random.choice(KEYS)
        times_s.append(time.perf_counter() - began_s)


async def _await_each(call: Callable[[str], Awaitable[object]], keys: Iterator[str]) -> None:
    for key in keys:
        await call(key)


def main() -> None:
    setup = json.loads(sys.argv[1])
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        calls = runner.run(CLIENTS[setup["system"]](setup["ports"], setup["certificates"]))
        for command in map(json.loads, sys.stdin):
            times_s: list[float] = []
            keys = _timed_keys(command["seconds"], times_s)
            began_s, cpu_s = time.perf_counter(), time.process_time()
            if command["style"] == "asyncio":
                runner.run(_await_each(calls.awaited[command["do"]], keys))
            else:
                call = calls.blocking[command["do"]]
                for key in keys:
                    call(key)
            used = {"began_s": began_s, "ended_s": time.perf_counter(), "cpu_s": time.process_time() - cpu_s}
            print(json.dumps({"times_s": times_s, **used}), flush=True)


if __name__ == "__main__":
    main()
