"""The figures of `bench.transactions`."""

from __future__ import annotations

from statistics import median
from typing import Final, NamedTuple

from bench.report.results import MISSING, Case, Samples, format_number

__all__ = ["COSTS", "SCANS", "Figure"]


class Figure(NamedTuple):
    """One row of a table."""

    title: str
    field: str
    has_ratio: bool = True

    def samples(self, case: Case) -> tuple[Samples, Samples]:
        """Those of the plain class, and of the transactional one."""
        return case.samples(self.field, kind="plain"), case.samples(self.field, kind="transactional")

    def ratio(self, case: Case) -> float | None:
        """The median of the ratios in each round, because the classes take turns. None: there is none."""
        ratios = [own / plain for plain, own in zip(*self.samples(case), strict=False) if plain > 0]
        return median(ratios) if ratios else None

    def cells(self, case: Case) -> list[object]:
        """The title, both classes, and their ratio."""
        ratio, samples = self.ratio(case), self.samples(case)
        shown = format_number(ratio) if ratio is not None and self.has_ratio else ""
        return [self.title, *samples, shown if all(samples) else MISSING]


COSTS: Final = (
    Figure("a transfer through `Service`, µs", "service_us"),
    Figure("a transfer through a node, 64 in flight, µs", "node_us"),
    Figure("large table: memory, MiB", "memory_mib"),
    Figure("large table: restart, s", "restart_s"),
    Figure("large table: longest command during a checkpoint, ms", "pause_ms", has_ratio=False),
    Figure("large table: an upgrade with a migration on three nodes, s", "migration_s"),
    Figure("large table: elections during a migration on three nodes", "elections", has_ratio=False),
)

SCANS: Final = (
    Figure("dataclasses in a query", "ledgers_query_us"),
    Figure("dataclasses in a command", "ledgers_command_us"),
    Figure("pydantic models in a query", "model_ledgers_query_us"),
    Figure("pydantic models in a command", "model_ledgers_command_us"),
)
