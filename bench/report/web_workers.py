"""The table of `bench.web_workers`."""

from typing import Final

from bench.report.markdown import table
from bench.report.results import Results, Samples
from bench.systems.web.servers import LEASED

__all__ = ["web_workers"]

DATABASES: Final = ("PostgreSQL", "Redis")


def _samples(results: Results, system: str, field: str, call: str, workers: int) -> Samples:
    """Those of blocking workers without TLS."""
    case = results["web_workers"]
    return case.samples(field, system=system, call=call, workers=workers, style="blocking", link="plain")


def web_workers(results: Results) -> str:
    many = max(results["web_workers"].distinct("workers"), default=1)
    rows = [
        [
            call,
            system,
            _samples(results, system, "p50_ms", call, 1),
            _samples(results, system, "per_s", call, many),
        ]
        for call, own in (("write", ["totora"]), ("read", ["totora", LEASED]))
        for system in (*own, *DATABASES)
    ]
    return table(["call", "system", "one worker: p50, ms", f"{many} workers: calls/s"], rows)
