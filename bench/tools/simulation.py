"""Measure how much faster than real time a simulated cluster runs, with all faults and checks.

    python -m bench.simulation [--seeds 0:8] [--seconds 300] [--size 3] [--rate 5]

Prints one JSON line for each seed. `times_real` is the simulated time per second of one core.
"""

from __future__ import annotations

import sys
import time

from bench.harness.options import argument_parser
from bench.harness.output import emit
from totora.sim.simulation import Plan, Simulation

__all__ = ["main"]


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__)
    parser.add_argument("--seeds", default="0:8", help="range of seeds")
    parser.add_argument("--seconds", type=float, default=300.0)
    parser.add_argument("--size", type=int, default=3)
    parser.add_argument("--rate", type=float, default=5.0, help="operations per second")
    options = parser.parse_args(arguments)
    first, last = map(int, options.seeds.split(":"))
    for seed in range(first, last):
        simulation = Simulation(
            Plan(seed=seed, seconds=options.seconds, size=options.size, rate_per_s=options.rate)
        )
        began_s = time.process_time()
        report = simulation.run()
        used_s = time.process_time() - began_s
        if report.violation is not None:
            sys.exit(f"seed {seed}: {report.violation}")
        emit(
            seed=seed,
            times_real=report.simulated_s / used_s,
            events_per_s=simulation.world.loop.events / used_s,
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
