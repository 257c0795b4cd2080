"""Measure the calls of web workers on totora, PostgreSQL and Redis.

    python -m bench.web_workers [--rounds 9] [--seconds 0.5] [--workers 1,12] [--calls write read]
        [--styles blocking] [--links plain] [--systems totora 'totora (lease reads)' PostgreSQL Redis]

Each worker is a process with one call in flight. A write increments one of 1,000 counters and returns
its value; a read returns one. The systems take turns for each load of each round. Prints one JSON line
for each system and load, with a value for each round, and the medians on stderr. The system
"totora / PostgreSQL" has the ratios within each round. Systems that are not installed are skipped. A system
that fails is reported, and the others go on. "totora" runs a transactional class, and
"totora (Replicated)" a plain one. A majority confirms their reads. "totora (lease reads)" runs the transactional
class with a leader lease, and only its reads are measured.
"""

import os
import sys
from collections import deque
from collections.abc import Generator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.harness.cluster import ANSWER_S, Worker, python, worker_processes
from bench.harness.folders import scratch
from bench.harness.options import argument_parser, numbers
from bench.harness.output import emit, reporting_failure
from bench.harness.rounds import undisturbed
from bench.harness.usage import family_processor_s
from bench.systems.web.servers import (
    LEASED,
    SYSTEMS,
    Servers,
    create_certificates,
    forget_deployment,
    missing,
    running,
)

__all__ = ["main"]

CHOICES: Final = {
    "calls": ["write", "read"],
    "styles": ["blocking", "asyncio"],
    "links": ["plain", "TLS"],
    "systems": list(SYSTEMS),
}
DEFAULTS: Final = CHOICES | {
    "styles": ["blocking"],
    "links": ["plain"],
    "systems": ["totora", LEASED, "PostgreSQL", "Redis"],
}
RATIOS: Final = (
    ("totora", "PostgreSQL"),
    (LEASED, "PostgreSQL"),
    ("totora (Replicated)", "PostgreSQL"),
    ("totora", "Redis"),
    (LEASED, "Redis"),
)
WARM_UP_S: Final = 0.2


class Load(NamedTuple):
    call: str
    workers: int
    style: str
    link: str


class Figures(NamedTuple):
    """One round. worker_us, servers_us: the processor time for one call."""

    per_s: float
    p50_ms: float
    p99_ms: float
    worker_us: float
    servers_us: float


class Deployment(NamedTuple):
    servers: Servers
    workers: list[Worker]

    def measure(self, load: Load, seconds: float) -> Figures:
        # The workers take turns, because their connections may lead to different servers.
        self.workers.append(self.workers.pop(0))
        workers, pids = self.workers[: load.workers], self.servers.processes.pids
        before_s = family_processor_s(pids)
        for worker in workers:
            worker.send(load.call, style=load.style, seconds=seconds)
        answers = [worker.answer(ANSWER_S + seconds) for worker in workers]
        servers_s = family_processor_s(pids) - before_s
        times_s = sorted(time_s for answer in answers for time_s in answer["times_s"])
        elapsed_s = max(each["ended_s"] for each in answers) - min(each["began_s"] for each in answers)
        count = len(times_s)
        return Figures(
            count / elapsed_s,
            median(times_s) * 1e3,
            times_s[int(count * 0.99)] * 1e3,
            sum(answer["cpu_s"] for answer in answers) / count * 1e6,
            servers_s / count * 1e6,
        )


@contextmanager
def deployed(system: str, folder: Path, certificates: Path | None, count: int) -> Generator[Deployment]:
    with running(system, folder, certificates) as servers, worker_processes() as processes:
        setup = {"system": system, "ports": servers.ports, "certificates": certificates and str(certificates)}
        workers = [Worker(processes, id, python(setup, "bench.systems.web.worker")) for id in range(count)]
        deployment = Deployment(servers, workers)
        for style, call in product(CHOICES["styles"], CHOICES["calls"]):
            deployment.measure(Load(call, count, style, ""), WARM_UP_S)
        yield deployment


def report(load: Load, rounds: dict[str, list[Figures]]) -> None:
    for one, other in [pair for pair in RATIOS if rounds.keys() >= set(pair)]:
        rounds[f"{one} / {other}"] = [
            Figures(*(a / b for a, b in zip(own, theirs, strict=True)))
            for own, theirs in zip(rounds[one], rounds[other], strict=False)
        ]
    for system, figures in rounds.items():
        columns = dict(zip(Figures._fields, zip(*figures, strict=True), strict=True))
        short = {name: [float(f"{value:.3g}") for value in values] for name, values in columns.items()}
        emit(system=system, **load._asdict(), **short)
        medians = "".join(f"  {name} {median(values):<7g}" for name, values in short.items())
        print(f"{' '.join(map(str, load)):<24}{system:<34}{medians}", file=sys.stderr)


def compare(systems: Sequence[str], loads: Sequence[Load], rounds: int, seconds: float, folder: Path) -> None:
    links, count = sorted({load.link for load in loads}), max(load.workers for load in loads)
    certificates = {"TLS": create_certificates(folder / "certs")} if "TLS" in links else {}
    found: dict[Load, dict[str, list[Figures]]] = {load: {} for load in loads}
    deployments: dict[tuple[str, str], Deployment] = {}
    with ExitStack() as stack:
        for number, (system, link) in enumerate(product(systems, links)):
            with reporting_failure(f"{system}, {link}"):
                deployments[system, link] = stack.enter_context(
                    deployed(system, folder / str(number), certificates.get(link), count)
                )
        os.sync()  # Otherwise the files that the servers have prepared are written during the load.
        for number, load in product(range(rounds), loads):
            turns = deque(system for system in systems if system != LEASED or load.call == "read")
            turns.rotate(-number)
            for system in turns:
                # A deployment that fails is not put back, because its workers may still owe answers.
                if deployment := deployments.pop((system, load.link), None):
                    with reporting_failure(f"{system}, {load.link}"):
                        figures = undisturbed(deployment.measure, load, seconds)
                        found[load].setdefault(system, []).append(figures)
                        deployments[system, load.link] = deployment
        for load, measured in found.items():
            report(load, measured)


def main() -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=0.5, help="duration of each measurement")
    parser.add_argument("--workers", type=numbers, default=[1, 12])
    for name, choices in CHOICES.items():
        parser.add_argument(f"--{name}", nargs="+", choices=choices, default=DEFAULTS[name])
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    forget_deployment()
    for system in filter(missing, options.systems):
        print(f"without {system}: {missing(system)}", file=sys.stderr)
    if not (systems := [name for name in SYSTEMS if name in options.systems and not missing(name)]):
        parser.error("none of these systems is installed")
    loads = [Load(*each) for each in product(options.calls, options.workers, options.styles, options.links)]
    with scratch(options.folder) as folder:
        compare(systems, list(dict.fromkeys(loads)), options.rounds, options.seconds, folder.resolve())


if __name__ == "__main__":
    main()
