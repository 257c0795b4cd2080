"""Measure a transactional class beside a plain one: transfers, scans, a large table, its migration, and backlogs.

    python -m bench.transactions [--rows 1000000] [--parts scans calls large backlogs migration]

Prints one JSON line for each figure, class and round.

Each row is a dataclass with five fields. Times are processor time, except for pauses and the migration.
A transfer changes two of 1,000 accounts: through `Service` on three nodes, or with 64 in flight on a single node.
Memory and restart count from the creation of the node to the answer of its first query.
A migration changes each row, and counts from the start of the last upgraded node until all three have the result.
A backlog consists of timers, or of jobs of 300 bytes, which are added without the log.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from importlib import import_module
from itertools import cycle
from pathlib import Path
from typing import Any, Final

from bench.harness.folders import ROOT, scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.usage import Usage, memory_bytes
from bench.workloads.backlogs import BACKLOGS, Backlogs
from bench.workloads.ledgers import CLASSES, MIGRATED, SETTINGS, TRANSACTIONAL, Ledger, key_of
from support.ports import free_addresses
from support.processes import Processes
from support.settling import settled
from totora import Address, Client, Node, Service

__all__ = ["main"]

PARTS: Final = ("scans", "calls", "large", "backlogs", "migration")
ACCOUNTS: Final = 1_000
"""The number of rows while transfers are measured, and of the changed rows of a large table."""
IN_FLIGHT: Final = 64
POLL_S: Final = 0.05


def _pairs(rows: int) -> list[tuple[str, str]]:
    """Sources and targets of transfers: up to `ACCOUNTS` different keys, spread over the table."""
    keys = [key_of(number) for number in range(0, rows, max(1, rows // ACCOUNTS))][:ACCOUNTS]
    return list(zip(keys[::2], keys[1::2], strict=False))


def _start(processes: Processes, service: str, nodes: dict[int, Address], folder: Path, *ids: int) -> None:
    listed = ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())
    run = [
        sys.executable,
        "-m",
        "totora.cli",
        "run",
        f"bench.workloads.ledgers:{service}",
        f"--nodes={listed}",
    ]
    for id in ids:
        processes.start(id, [*run, f"--id={id}", f"--data={folder / str(id)}"])


# -- transfers and scans


def measure_service(transfers: int, rounds: int, folder: Path) -> None:
    """A closed service still checks the attributes of its classes, so this comes after the measurements in this process."""
    nodes, ledgers = free_addresses(3), {kind: ledger(kind) for kind, ledger in CLASSES.items()}
    service, pairs = Service(*ledgers.values(), nodes=nodes, settings=SETTINGS), cycle(_pairs(ACCOUNTS))
    with Processes(folder) as processes:
        _start(processes, "both", nodes, folder, *nodes)
        try:
            for ledger in ledgers.values():
                ledger.load.wait(0, ACCOUNTS)
            for kind, ledger in [*ledgers.items()] * rounds:
                usage = Usage([os.getpid(), *processes.pids])
                for _ in range(transfers):
                    ledger.transfer.wait(*next(pairs), 1)
                emit(kind=kind, service_us=usage.cpu_us(transfers))
        finally:
            service.close()


async def measure_node(transfers: int, rounds: int, folder: Path) -> None:
    ledgers, pairs = {kind: ledger(kind) for kind, ledger in CLASSES.items()}, cycle(_pairs(ACCOUNTS))

    async def repeat(ledger: Ledger, numbers: Iterator[int]) -> None:
        for _ in numbers:
            await ledger.transfer(*next(pairs), 1)

    async with Node(1, free_addresses(1), objects=[*ledgers.values()], data_dir=folder, settings=SETTINGS):
        for ledger in ledgers.values():
            await ledger.fill(ACCOUNTS)
        for kind, ledger in [*ledgers.items()] * rounds:
            usage, numbers = Usage([os.getpid()]), iter(range(transfers))
            await asyncio.gather(*(repeat(ledger, numbers) for _ in range(IN_FLIGHT)))
            emit(kind=kind, node_us=usage.cpu_us(transfers))


async def measure_scans(module: str, rows: int, rounds: int, folder: Path) -> None:
    """module: the one in `bench.workloads` that has the classes."""
    ledgers = {
        kind: ledger(kind) for kind, ledger in import_module(f"bench.workloads.{module}").CLASSES.items()
    }
    objects = [*ledgers.values()]
    async with Node(1, free_addresses(1), objects=objects, data_dir=folder, settings=SETTINGS) as node:
        for ledger in objects:
            await ledger.fill(rows)
        await node.snapshot()  # Otherwise a checkpoint would run during the scans.
        for kind, ledger in [*ledgers.items()] * rounds:
            for name, scan in (("query", ledger.total), ("command", ledger.total_in_command)):
                began_s = time.process_time()  # A scan of a table runs in another thread.
                total = await scan()
                emit(kind=kind, **{f"{module}_{name}_us": 1e6 * (time.process_time() - began_s) / rows})
                assert total == 1_000 * rows, "the scan has read each row"


# -- a large table


async def _pause_ms(node: Node[Any], call: Callable[[], Awaitable[object]]) -> float:
    """The longest call during a snapshot, which saves the state in the same way as a checkpoint, and can be requested."""
    snapshot, longest_s = node.snapshot(), 0.0
    while not snapshot.done():
        began_s = time.monotonic()
        await call()
        longest_s = max(longest_s, time.monotonic() - began_s)
    await snapshot
    return 1e3 * longest_s


async def _checkpoints(kind: str, rows: int, folder: Path) -> dict[str, float]:
    ledger, pairs = CLASSES[kind](kind), _pairs(rows)
    async with Node(1, free_addresses(1), objects=[ledger], data_dir=folder, settings=SETTINGS) as node:
        await ledger.fill(rows)
        repeated = cycle(pairs)
        pause_ms = await _pause_ms(node, lambda: ledger.transfer(*next(repeated), 1))
        await asyncio.gather(*(ledger.transfer(*pair, 1) for pair in pairs))
        began_s = time.process_time()
        await node.snapshot()
        return {"pause_ms": pause_ms, "checkpoint_s": time.process_time() - began_s}


async def _restart(kind: str, rows: int, folder: Path) -> dict[str, float]:
    before_bytes, began_s = memory_bytes(os.getpid()), time.process_time()
    ledger = CLASSES[kind](kind)
    async with Node(1, free_addresses(1), objects=[ledger], data_dir=folder, settings=SETTINGS):
        assert await ledger.size() == rows, "the restart has restored each row"
        ready_s, grown_mib = time.process_time(), (memory_bytes(os.getpid()) - before_bytes) / (1 << 20)
        return {"restart_s": ready_s - began_s, "process_s": ready_s, "memory_mib": grown_mib}


async def _backlog(kind: str, count: int, folder: Path) -> dict[str, float]:
    backlogs = Backlogs()
    async with Node(
        1, free_addresses(1), objects=backlogs.objects, data_dir=folder, settings=SETTINGS
    ) as node:
        await backlogs.fill(kind, count)
        return {f"{kind}_pause_ms": await _pause_ms(node, backlogs.shop.touch)}


STEPS: Final = {"checkpoints": _checkpoints, "restart": _restart, "backlog": _backlog}


def _run_step(step: str, kind: str, rows: int, folder: Path) -> Any:
    """Each step has a new process, so that it inherits no memory."""
    options = ["--step", step, kind, f"--rows={rows}", f"--folder={folder}"]
    return json.loads(
        subprocess.check_output([sys.executable, "-m", "bench.transactions", *options], cwd=ROOT)
    )


def measure_large(kind: str, rows: int, folder: Path) -> None:
    for step in ("checkpoints", "restart"):
        emit(kind=kind, rows=rows, **_run_step(step, kind, rows, folder))


# -- a migration


async def measure_migration(kind: str, rows: int, folder: Path) -> None:
    nodes, ledger, last = free_addresses(3), CLASSES[kind](kind), key_of(rows - 1)
    with Processes(folder) as processes:
        _start(processes, kind, nodes, folder, *nodes)
        async with Client(nodes, objects=[ledger], settings=SETTINGS) as client:
            await ledger.fill(rows)
            await settled(client, processes)
        processes.kill_all(signal.SIGTERM)
        # The migration begins when the last member runs the new version.
        _start(processes, f"{kind}_migrated", nodes, folder, 1, 2)
        ledger = MIGRATED[kind](kind)
        async with Client(nodes, objects=[ledger], settings=SETTINGS) as client:
            assert await ledger.currency(last) == "EUR", "the migration has not run yet"
            term, began_s = (await settled(client, processes)).term, time.monotonic()
            _start(processes, f"{kind}_migrated", nodes, folder, 3)
            while await ledger.currency(last) != "eur":  # noqa: ASYNC110 - other processes change it
                await asyncio.sleep(POLL_S)
            elections = (await settled(client, processes)).term - term
    emit(kind=kind, elections=elections, migration_s=time.monotonic() - began_s)


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument(
        "--rows", type=int, default=1_000_000, help="a scan reads a tenth; a backlog has half"
    )
    parser.add_argument(
        "--transfers", type=int, default=10_000, help="in a round; a fortieth through Service"
    )
    parser.add_argument("--rounds", type=int, default=7, help="scans have at most three")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--step", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.rows < 50 or options.transfers < 40 or options.rounds < 1:
        parser.error("use at least 50 rows, 40 transfers and one round")
    rows, transfers, rounds = options.rows, options.transfers, options.rounds
    if options.step:
        step, kind = options.step
        print(json.dumps(asyncio.run(STEPS[step](kind, rows, options.folder))))
        return 0
    for module in ("ledgers", "model_ledgers") if "scans" in options.parts else ():
        with reporting_failure(f"scans of {module}"), scratch(options.folder) as folder:
            asyncio.run(measure_scans(module, rows // 10, min(rounds, 3), folder))
    if "calls" in options.parts:
        with reporting_failure("transfers"), scratch(options.folder) as folder:
            asyncio.run(measure_node(transfers, rounds, folder / "node"))
            measure_service(transfers // 40, rounds, folder)
    for kind in CLASSES if "large" in options.parts else ():
        with reporting_failure(f"the large {kind} table"), scratch(options.folder) as folder:
            measure_large(kind, rows, folder)
    for kind in BACKLOGS if "backlogs" in options.parts else ():
        with reporting_failure(f"the backlog of {kind}"), scratch(options.folder) as folder:
            emit(kind=TRANSACTIONAL, **_run_step("backlog", kind, rows // 2, folder))
    for kind in CLASSES if "migration" in options.parts else ():
        with reporting_failure(f"the {kind} migration"), scratch(options.folder) as folder:
            asyncio.run(measure_migration(kind, rows, folder))
    return 0


if __name__ == "__main__":
    sys.exit(main())
