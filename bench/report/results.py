"""The result file: all measurements of one run, with its commit and hardware."""

import math
import re
from pathlib import Path
from statistics import median
from typing import Any, Final

import msgspec

__all__ = ["SPREAD_MAX", "VARIES", "Case", "Results", "Samples", "format_number"]

MISSING: Final = "not measured"
VARIES: Final = "varies"
SPREAD_MAX: Final = 2.0
"""If rounds differ by more than this factor, their median says too little."""
ROUNDS_MIN: Final = 3
"""Fewer rounds say too little about the spread for a comparison."""


def format_number(value: float) -> str:
    """Format a number with three significant digits, and at most two decimals."""
    digits = min(2, 2 - math.floor(math.log10(abs(value)))) if value else 0
    return f"{round(value, digits):,.{max(0, digits)}f}"


class Samples(tuple[float, ...]):  # noqa: SLOT001  A tuple cannot have a slot for an attribute.
    """The values of one figure in all rounds. As text: their median and their range.

    spread_max: see `Case`.
    """

    spread_max = 0.0

    def limited_to(self, spread_max: float) -> Samples:
        limited = Samples(self)
        limited.spread_max = spread_max
        return limited

    @property
    def varies(self) -> bool:
        """Whether the median is left out. The range stays, so that no unfavourable result disappears."""
        return bool(self and self.spread_max) and max(self) > self.spread_max * min(self) > 0

    @property
    def _range(self) -> str:
        return f"{format_number(min(self))} to {format_number(max(self))}"

    @property
    def median(self) -> str:
        if self.varies:
            return self._range
        return format_number(median(self)) if self else MISSING

    def __str__(self) -> str:
        if len(self) < 2:
            return self.median
        return f"{VARIES if self.varies else self.median} ({self._range})"

    def relative_to(self, other: Samples) -> Samples:
        """The systems take turns, so each round has its own ratio."""
        ratios = Samples(ours / theirs for ours, theirs in zip(self, other, strict=False))
        return ratios.limited_to(self.spread_max)

    def differs_from(self, other: Samples) -> bool:
        """Whether the rounds decide which of the two figures is larger.

        The gap between the ranges must exceed half of the wider one, on a logarithmic scale. A small gap is
        not enough: with three rounds, every tenth comparison of equal systems has one.
        """
        if min(len(self), len(other)) < ROUNDS_MIN or min(*self, *other) <= 0:
            return False
        gap = max(min(self) / max(other), min(other) / max(self))
        return gap > math.sqrt(max(max(self) / min(self), max(other) / min(other)))


class Case(msgspec.Struct):
    """The output of one benchmark. lines: the JSON objects that it printed.

    commit: what it measured; empty: that of the whole run.
    spread_max: a figure whose rounds differ by more than this factor has no median on the pages; 0: each has one.
    """

    command: str = ""
    seconds: int = 0
    errors: list[str] = msgspec.field(default_factory=list)
    lines: list[dict[str, Any]] = msgspec.field(default_factory=list)
    commit: str = ""
    spread_max: float = 0.0

    def with_lines(self, lines: list[dict[str, Any]]) -> Case:
        return msgspec.structs.replace(self, lines=lines)

    def select(self, **where: object) -> list[dict[str, Any]]:
        return [line for line in self.lines if where.items() <= line.items()]

    def _values(self, field: str, where: dict[str, object]) -> list[Any]:
        found = [line[field] for line in self.select(**where) if field in line]
        values = [value for each in found for value in (each if isinstance(each, list) else [each])]
        return [value for value in values if value is not None]  # JSON has null for NaN and infinity.

    def samples(self, field: str, **where: object) -> Samples:
        """Return this field of all lines that have the given values. A list has a value for each round."""
        return Samples(self._values(field, where)).limited_to(self.spread_max)

    def distinct(self, field: str, **where: object) -> list[Any]:
        """Return the different values of this field, in the order of the lines."""
        return list(dict.fromkeys(self._values(field, where)))


class Results(msgspec.Struct):
    """One run.

    is_trial: it used tiny sizes, so its figures mean nothing.
    stolen_share_max: it repeated the rounds whose steal time exceeded this share, or 0 if it did not look at that.
    """

    is_trial: bool
    commit: str
    date: str
    hardware: str
    software: list[str]
    cases: dict[str, Case] = msgspec.field(default_factory=dict)
    stolen_share_max: float = 0.0

    def __getitem__(self, name: str) -> Case:
        return self.cases.get(name, Case())

    @staticmethod
    def load(path: Path) -> Results:
        return msgspec.json.decode(path.read_bytes(), type=Results)

    def save(self, path: Path) -> None:
        """Write the file, with one line for each measurement."""
        text = msgspec.json.format(msgspec.json.encode(self)).decode()
        path.write_text(re.sub(r"\n {10,}|\n {8}(?=})", " ", text) + "\n")
