"""Measure `totora import` into an empty cluster of three nodes, and `totora export` of the same records.

    python -m bench.records [--records 100000,1000000]

Prints one JSON line for each size and command: the time, the processor time of the command and of the nodes for a record,
the peak memory of the command, and the elections.

Exits with 1 if there is an election, or if the largest size needs more than 1.5 times the processor time for a record, or
more than 16 MiB more memory at the client, than the smallest one.
"""

import asyncio
import json
import os
import resource
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit
from bench.harness.usage import Usage
from support.ports import free_addresses
from support.processes import Processes
from support.settling import highest_term, settled
from support.waiting import HANG_S
from totora import Client, Service, Settings, Table, Transactional, command

__all__ = ["main", "measure", "service"]

RATIO_MAX: Final = 1.5
GROWTH_MAX_MIB: Final = 16
SETTINGS: Final = Settings(request_timeout_s=HANG_S)
TOTORA: Final = (sys.executable, "-m", "totora.cli")


@dataclass
class Account:
    owner: str
    cents: int


class Ledger(Transactional):
    accounts: Table[str, Account]

    @command
    def total(self) -> int:
        return len(self.accounts)


service: Final = Service(Ledger(), settings=SETTINGS)
"""What the nodes run."""


class Figures(NamedTuple):
    seconds: float
    client_us: float
    nodes_us: float
    client_mib: float
    elections: int


def _line(number: int) -> str:
    """A line of an export, up to the field `exported`."""
    value = {"owner": f"owner {number}", "cents": number}
    record = {"object": "Ledger", "attribute": "accounts", "key": f"{number:09}", "value": value}
    return json.dumps(record, separators=(",", ":")).removesuffix("}")


def _totora(words: Sequence[str]) -> resource.struct_rusage:
    """Run a command, and return what it has used."""
    quiet = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)]
    pid = os.posix_spawn(sys.executable, [*TOTORA, *words], os.environ, file_actions=quiet)
    _, status, used = os.wait4(pid, 0)
    assert status == 0, "the command succeeds"
    return used


async def _run(words: Sequence[str], records: int, pids: list[int], client: Client[Any]) -> Figures:
    term, usage, began_s = await highest_term(client), Usage(pids), time.monotonic()
    used = await asyncio.to_thread(_totora, words)
    return Figures(
        time.monotonic() - began_s,
        (used.ru_utime + used.ru_stime) * 1e6 / records,
        usage.cpu_us(records),
        used.ru_maxrss / 1_024,
        await highest_term(client) - term,
    )


async def measure(records: int, parent: Path) -> dict[str, Figures]:
    """Returns the figures of each command."""
    nodes, ledger, found = free_addresses(3), Ledger(), {}
    listed = "--nodes=" + ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())
    with scratch(parent) as folder, Processes(folder) as processes:
        with (folder / "import").open("w") as file:
            file.writelines(f"{_line(number)}}}\n" for number in range(records))
        for id in nodes:
            run = ["run", "bench.records:service", listed, f"--id={id}", f"--data={folder / str(id)}"]
            processes.start(id, [*TOTORA, *run])
        async with Client(nodes, objects=[ledger], settings=SETTINGS) as client:
            await ledger.total()
            await settled(client, processes)
            for name in "import", "export":
                words = [name, str(folder / name), "--objects=bench.records:service", listed]
                found[name] = await _run(words, records, processes.pids, client)
                emit(command=name, records=records, **found[name]._asdict())
        with (folder / "export").open() as file:
            pairs = zip(file, range(records), strict=True)
            assert all(line.startswith(f"{_line(number)},") for line, number in pairs), (
                "the records are equal"
            )
    return found


def _is_linear(small: Figures, large: Figures) -> bool:
    return (
        large.client_us <= RATIO_MAX * small.client_us
        and large.client_us + large.nodes_us <= RATIO_MAX * (small.client_us + small.nodes_us)
        and large.client_mib <= small.client_mib + GROWTH_MAX_MIB
    )


def _sizes(text: str) -> list[int]:
    return sorted(map(int, text.split(",")))


def main() -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--records", type=_sizes, default=[100_000, 1_000_000], help="sizes, with commas")
    options = parser.parse_args()
    if options.records[0] < 1:
        parser.error("each size must be at least 1")
    with scratch(options.folder) as folder:
        runs = [asyncio.run(measure(records, folder)) for records in options.records]
    has_elections = any(figures.elections for run in runs for figures in run.values())
    return int(has_elections or not all(_is_linear(runs[0][name], runs[-1][name]) for name in runs[0]))


if __name__ == "__main__":
    sys.exit(main())
