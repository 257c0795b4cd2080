"""Measure totora and other systems under the same loads.

    python -m bench.compare [--rounds 3] [--seconds 1] [--all] [--only TEXT] [--without SYSTEM]

The systems take turns in each round, each with a new cluster. Prints one JSON line for each round,
system and load. Systems that are not installed are skipped, with a message.
`--only "read at"` measures only the linearizable reads of the libraries, and `--only append` their writes.
"""

import os
from collections.abc import Sequence
from typing import Final

from msgspec.structs import asdict

from bench.harness import floor
from bench.harness.folders import scratch
from bench.harness.loads import READ_KEYS, Load, Session, System, is_installed, measure, read_loads
from bench.harness.options import argument_parser
from bench.harness.output import emit
from bench.harness.rounds import undisturbed
from bench.systems.etcd import Etcd
from bench.systems.libraries import RAFT_RS, go_libraries
from bench.systems.pysyncobj import PySyncObj
from bench.systems.totora import Totora

__all__ = ["main"]

SINGLE: Final = Load("node", 16, 1)
BUSY: Final = Load("node", 16, 1024)
CONCURRENT: Final = (Load("node", 16, 64), BUSY, Load("node", 1024, 1024))
"""The large entries come last, so that the other loads do not pay for their compaction."""
LARGER: Final = Load("node", 256, 1024)
DICTIONARY: Final = Load("dict", 256, 1024)
CLIENT: Final = (Load("dict client", 256, 1), Load("dict client", 256, 64), Load("dict reads", 256, 64))

type Plan = list[tuple[System[Session], tuple[Load, ...]]]

PUBLISHED: Final[Plan] = [
    (Totora(), (SINGLE, *CONCURRENT)),
    *((library, (SINGLE, *CONCURRENT)) for library in go_libraries()),
    (Totora(channels=True, name="channels"), (BUSY,)),
    (PySyncObj("nobatch"), (SINGLE,)),
    (PySyncObj("tuned"), CONCURRENT),
]
ALL: Final[Plan] = [
    *PUBLISHED,
    (RAFT_RS, (SINGLE, *CONCURRENT, LARGER)),
    (Totora(), (LARGER, Load("node", 64 << 10, 64))),
    *((library, (LARGER,)) for library in go_libraries()),
    (Totora(5, name="five nodes"), (BUSY,)),
    (Totora(transport="udp", name="JSON over UDP"), (BUSY,)),
    (PySyncObj("tuned"), (LARGER, DICTIONARY)),
    (Totora(objects=True), (DICTIONARY, *CLIENT)),
    (Etcd(), CLIENT),
]


def read_plan(keys: int) -> Plan:
    """Return the linearizable reads. They get clusters of their own, so that their keys slow no write down."""
    systems: list[System[Session]] = [Totora(machine=True, keys=keys), *go_libraries(keys)]
    return [(system, read_loads(keys)) for system in systems]


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each measurement")
    parser.add_argument("--read-seconds", type=float, help="duration for reads at a node; default: --seconds")
    parser.add_argument("--keys", type=int, default=READ_KEYS, help="number of keys for reads at a node")
    parser.add_argument("--all", action="store_true", help="add the loads and systems that no page shows")
    parser.add_argument("--only", default="", metavar="TEXT", help="only loads whose names contain this text")
    names = list(dict.fromkeys(system.name for system, _ in ALL))
    parser.add_argument("--without", nargs="+", choices=names, default=(), help="leave these systems out")
    options = parser.parse_args(arguments)
    read_s = options.seconds if options.read_seconds is None else options.read_seconds
    if min(options.rounds, options.seconds, read_s, options.keys) <= 0:
        parser.error("--rounds, --seconds, --read-seconds and --keys must be positive")
    parts = [(ALL if options.all else PUBLISHED, options.seconds), (read_plan(options.keys), read_s)]
    plan = [
        (system, chosen, seconds)
        for part, seconds in parts
        for system, loads in part
        if system.name not in options.without
        and (chosen := [load for load in loads if options.only in str(load)])
        and is_installed(system)
    ]
    if not plan:
        parser.error(f"--only: no load has {options.only!r} in its name")
    for _ in range(options.rounds):
        with scratch(options.folder) as folder:
            emit(**asdict(undisturbed(floor.measure, options.seconds / 4, 3, folder)))
        for system, loads, seconds in plan:
            measure(system, loads, seconds, options.folder)
            os.sync()  # Otherwise the disk would free the deleted logs during the load of the next system.


if __name__ == "__main__":
    main()
