"""The tables of `bench.web_workers`: its figures, and their ratios to other systems."""

from __future__ import annotations

from itertools import product
from typing import Final, NamedTuple

from bench.report.markdown import NOT_MEASURED, table
from bench.report.results import Case, Results, Samples
from bench.systems.web.servers import LEASED

__all__ = ["most_workers", "web_worker_ratios", "web_workers"]


def most_workers(results: Results) -> int:
    return max(results["web_workers"].distinct("workers"), default=1)


class _Ratio(NamedTuple):
    """One row of a table of ratios."""

    title: str
    field: str
    call: str
    workers: int
    is_leased: bool = False

    def samples(self, case: Case, own: str, other: str, style: str, link: str) -> Samples:
        where = {"call": self.call, "workers": self.workers, "style": style, "link": link}
        return case.samples(self.field, system=f"{LEASED if self.is_leased else own} / {other}", **where)


def _ratios(many: int) -> list[_Ratio]:
    return [
        _Ratio(f"writes per second, {many} workers", "per_s", "write", many),
        _Ratio(f"confirmed reads per second, {many} workers", "per_s", "read", many),
        _Ratio(f"lease reads per second, {many} workers", "per_s", "read", many, is_leased=True),
        _Ratio("latency of a write, 1 worker", "p50_ms", "write", 1),
        _Ratio("latency of a confirmed read, 1 worker", "p50_ms", "read", 1),
        _Ratio("latency of a lease read, 1 worker", "p50_ms", "read", 1, is_leased=True),
    ]


COLUMNS: Final = {
    "per_s": "calls/s",
    "p50_ms": "p50, ms",
    "worker_us": "worker, µs",
    "servers_us": "servers, µs",
}


def web_workers(results: Results) -> str:
    rows = [
        [line["call"], line["workers"], line["system"], *(Samples(line[field]) for field in COLUMNS)]
        for line in results["web_workers"].select(style="blocking", link="plain")
        if "/" not in line["system"]
    ]
    return table(["call", "workers", "system", *COLUMNS.values()], rows)


def web_worker_ratios(results: Results) -> str:
    """A table for each pair of systems. Lease reads are rows in those of the transactional class."""
    case = results["web_workers"]
    variants = list(product(case.distinct("style"), case.distinct("link")))

    def ratios(pair: str) -> str:
        own, other = pair.split(" / ")
        rows = [
            [ratio.title, *(ratio.samples(case, own, other, *variant) for variant in variants)]
            for ratio in _ratios(most_workers(results))
            if own == "totora" or not ratio.is_leased
        ]
        return table([pair, *map(", ".join, variants)], rows)

    pairs = [name for name in case.distinct("system") if "/" in name and not name.startswith(LEASED)]
    return "\n\n".join(map(ratios, pairs)) or NOT_MEASURED
