"""The figures of `bench.transactions`, with their targets."""

from __future__ import annotations

from statistics import median
from typing import Final, NamedTuple

from bench.report.results import MISSING, Case, Samples, format_number
from totora import Settings

__all__ = ["COSTS", "SCANS", "Figure"]


class Figure(NamedTuple):
    """One row of a table. The target is a limit for the ratio to the plain class, or for the value itself."""

    title: str
    field: str
    ratio_max: float | None = None
    value_max: float | None = None
    has_plain: bool = True

    def samples(self, case: Case) -> tuple[Samples, Samples]:
        """Those of the plain class, and of the transactional one."""
        return case.samples(self.field, kind="plain"), case.samples(self.field, kind="transactional")

    def ratio(self, case: Case) -> float | None:
        """The median of the ratios in each round, because the classes take turns. None: there is none."""
        ratios = [own / plain for plain, own in zip(*self.samples(case), strict=False) if plain > 0]
        return median(ratios) if ratios else None

    def is_missed(self, case: Case) -> bool:
        if self.value_max is not None:
            return any(value > self.value_max for value in self.samples(case)[1])
        return self.ratio_max is not None and (self.ratio(case) or 0) > self.ratio_max

    def cells(self, case: Case) -> list[object]:
        """The title, both classes, and their ratio."""
        ratio, samples = self.ratio(case), self.samples(case)
        if not self.has_plain:
            return [self.title, "", samples[1], ""]
        shown = format_number(ratio) if ratio is not None and self.value_max is None else ""
        return [self.title, *samples, shown if all(samples) else MISSING]

    def target(self, case: Case) -> str:
        if self.ratio_max is None and self.value_max is None:
            return ""
        limit = f"ratio at most {self.ratio_max}" if self.value_max is None else f"at most {self.value_max:g}"
        return f"{limit}: **missed**" if self.is_missed(case) else limit


PAUSE_MS_MAX: Final = 500 * Settings().heartbeat_s

COSTS: Final = (
    Figure("a transfer through `Service`, µs", "service_us", 1.1),
    Figure("a transfer through a node, 64 in flight, µs", "node_us", 1.6),
    Figure("large table: memory, MiB", "memory_mib", 0.5),
    Figure("large table: restart, s", "restart_s", 0.25),
    Figure("the same with the start of Python and all imports, s", "process_s"),
    Figure("large table: longest command during a checkpoint, ms", "pause_ms", None, PAUSE_MS_MAX),
    Figure("the same with half as many jobs instead, ms", "jobs_pause_ms", None, PAUSE_MS_MAX, False),
    Figure("the same with half as many timers instead, ms", "timers_pause_ms", None, PAUSE_MS_MAX, False),
    Figure("large table: a checkpoint after 1,000 changed rows, s", "checkpoint_s", 0.1),
    Figure("large table: elections during a migration on three nodes", "elections", None, 0),
)

SCANS: Final = (
    Figure("dataclasses in a query", "ledgers_query_us"),
    Figure("dataclasses in a command", "ledgers_command_us"),
    Figure("pydantic models in a query", "model_ledgers_query_us"),
    Figure("pydantic models in a command", "model_ledgers_command_us"),
)
