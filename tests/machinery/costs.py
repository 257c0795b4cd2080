"""The recorded costs of the tests: the format of `costs.txt`, and how the measurements of a run update it."""

from __future__ import annotations

import os
import re
import statistics
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

__all__ = [
    "CHEAP",
    "PATH",
    "Cost",
    "Costs",
    "Entry",
    "Function",
    "Measured",
    "format_costs",
    "function_of",
    "parse",
    "read",
    "updated",
    "without_removed",
    "write",
]

PATH: Final = Path(__file__).parents[1] / "costs.txt"

HEAD: Final = """\
# The cost of each test function, written by `make test-all RECORD=1`. docs/design/testing.md explains it.
# Columns: the cases and the seconds for each at small sizes, the same at large sizes, and p if it starts processes.
# 0 cases at small sizes: marked `ci`. ?: not measured yet. *: all functions of the file that are too cheap to list.
"""

CHEAP: Final = "*"
"""The name of the entry that sums up the functions of a file that are not listed."""

LISTED_S: Final = 0.2
"""A function is listed if all its cases together cost this much at either size, or if `make test` lacks some of them."""

COMPARED_MIN: Final = 50
"""The number of functions that it takes to compare the speed of this machine with the recorded costs."""


class Function(NamedTuple):
    """A test function. file: its path below tests/."""

    file: str
    name: str


class Cost(NamedTuple):
    """The number of cases of a function, and their mean cost in seconds of the reference machine."""

    cases: int
    each_s: float

    @property
    def total_s(self) -> float:
        return self.cases * self.each_s


@dataclass(frozen=True)
class Entry:
    """The costs of a function. small: of the cases without the mark `ci`; None if they have not been measured."""

    small: Cost | None
    large: Cost
    starts_processes: bool = False


Costs: TypeAlias = Mapping[Function, Entry]


@dataclass(frozen=True)
class Measured:
    """What a run has measured for a function, in seconds of its own machine.

    cost: counts all cases that exist at this size, also if only some of them ran.
    unmarked: the number of cases without the mark `ci`.
    """

    cost: Cost
    unmarked: int
    starts_processes: bool = False


def function_of(node_id: str) -> Function:
    file, _, name = node_id.partition("[")[0].partition("::")
    return Function(file.removeprefix("tests/"), name)


# -- the file --------------------------------------------------------------------------------------


def read() -> dict[Function, Entry]:
    return parse(PATH.read_text()) if PATH.exists() else {}


def write(costs: Costs) -> None:
    """Replace the file in one step, so that an interruption cannot leave a part of it."""
    new = PATH.with_suffix(".new")
    with new.open("w") as file:
        file.write(format_costs(costs))
        file.flush()
        os.fsync(file.fileno())
    new.replace(PATH)


def parse(text: str) -> dict[Function, Entry]:
    """Raises ValueError for a line that is neither a path nor an entry."""
    costs: dict[Function, Entry] = {}
    file = ""
    for number, line in enumerate(text.splitlines(), start=1):
        if not line or line.startswith("#"):
            continue
        if re.fullmatch(r"\S+\.py", line):
            file = line
        elif found := re.fullmatch(r" (\S+) (?:\? \?|(\d+) (\d+\.\d+)) (\d+) (\d+\.\d+)( p)?", line):
            name, cases, each_s, large_cases, large_each_s, flag = found.groups()
            small = Cost(int(cases), float(each_s)) if cases else None
            costs[Function(file, name)] = Entry(
                small, Cost(int(large_cases), float(large_each_s)), bool(flag)
            )
        else:
            raise ValueError(f"line {number} of {PATH.name} is damaged: {line!r}. Restore the file with git")
    return costs


def format_costs(costs: Costs) -> str:
    lines, file = [], ""
    for function, entry in sorted(costs.items()):
        if function.file != file:
            lines.append(file := function.file)
        flag = " p" if entry.starts_processes else ""
        lines.append(f" {function.name} {_columns(entry.small)} {_columns(entry.large)}{flag}")
    return HEAD + "".join(f"{line}\n" for line in lines)


def _columns(cost: Cost | None) -> str:
    # Further digits would only be noise.
    return "? ?" if cost is None else f"{cost.cases} {round(float(f'{cost.each_s:.2g}'), 4)}"


# -- recording -------------------------------------------------------------------------------------


def updated(old: Costs, run: Mapping[Function, Measured], *, is_small: bool) -> dict[Function, Entry]:
    """Return the costs after a run at small or large sizes. Functions that did not run keep theirs."""
    factor = _speed(old, run, is_small)
    new = dict(old)
    cheap: dict[str, list[Cost]] = {}
    for function, measured in run.items():
        cost = Cost(measured.cost.cases, measured.cost.each_s * factor)
        before = new.pop(function, None)
        if is_small:
            entry = replace(before or Entry(None, cost, measured.starts_processes), small=cost)
        else:
            entry = Entry(_small_after(before, cost, measured.unmarked), cost, measured.starts_processes)
        has_cases_for_ci = measured.unmarked < entry.large.cases
        if has_cases_for_ci or max(entry.large.total_s, (entry.small or cost).total_s) >= LISTED_S:
            new[function] = entry
        else:
            cheap.setdefault(function.file, []).append(cost)
    if is_small:  # Such a run contains every function that is not listed.
        for file in {function.file for function in run}:
            new.pop(Function(file, CHEAP), None)
        for file, each in cheap.items():
            cases = sum(cost.cases for cost in each)
            mean = Cost(cases, sum(cost.total_s for cost in each) / cases)
            new[Function(file, CHEAP)] = Entry(mean, mean)
    return new


def _small_after(before: Entry | None, large: Cost, unmarked: int) -> Cost | None:
    """Return the cost at small sizes that is still valid. If it is None, the next `make test` runs and measures it."""
    if not unmarked:
        return Cost(0, 0.0)
    if before is None or before.small is None or not before.small.cases:
        return None
    # A small case never costs much more than a large one, so the test must have become cheaper.
    return None if before.small.each_s > 2 * large.each_s else before.small


def _speed(old: Costs, run: Mapping[Function, Measured], is_small: bool) -> float:
    """Return how much faster this run was than the reference machine. Most tests have not changed, so the median tells.

    Otherwise, costs from a fast machine would make every level exceed its budget on a slow one.
    """
    ratios = []
    for function in run.keys() & old.keys():
        before, now = old[function].small if is_small else old[function].large, run[function].cost
        if before is not None and before.cases == now.cases and before.each_s and now.each_s:
            ratios.append(before.each_s / now.each_s)
    return statistics.median(ratios) if len(ratios) >= COMPARED_MIN else 1.0


def without_removed(costs: Costs, folder: Path = PATH.parent) -> dict[Function, Entry]:
    """Return the entries whose file still exists in this folder, and still contains their name."""
    files = {function.file for function in costs}
    words = {
        file: {CHEAP, *re.findall(r"\w+", (folder / file).read_text())}
        for file in files
        if (folder / file).exists()
    }
    return {
        function: entry
        for function, entry in costs.items()
        if function.name.partition("::")[0] in words.get(function.file, ())
    }
