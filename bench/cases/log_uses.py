"""Measure the ways to use totora's log: the channels, a state machine, reading it back, and watches.

    python -m bench.log_uses [--rounds 3] [--seconds 2] [--entries 100000]

Each round has new clusters of three nodes. Prints one JSON line for each round and load.
"""

from bench.harness.loads import measure
from bench.harness.log_loads import APPEND, APPLY, ASYNC_FOR, FOR, ONE_WATCH, QUERY, WATCHES
from bench.harness.options import argument_parser
from bench.systems.totora import Totora

__all__ = ["main"]


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each measurement")
    parser.add_argument("--entries", type=int, default=100_000, help="length of the log that is read back")
    options = parser.parse_args(arguments)
    if min(options.rounds, options.seconds, options.entries) <= 0:
        parser.error("--rounds, --seconds and --entries must be positive")
    # The log is read back before other loads lengthen it, and the queries ask for keys that `apply` has set.
    # The two loads of each ratio follow each other, because the speed of a machine changes over time.
    plan = [
        (Totora(entries=options.entries), [ASYNC_FOR, FOR, ONE_WATCH, WATCHES, APPEND]),
        (Totora(channels=True, name="channels"), [APPEND]),
        (Totora(channels=True, transport="udp", name="channels over UDP"), [APPEND]),
        (Totora(machine=True), [APPLY, QUERY]),
    ]
    for _ in range(options.rounds):
        for system, loads in plan:
            measure(system, loads, options.seconds, options.folder)


if __name__ == "__main__":
    main()
