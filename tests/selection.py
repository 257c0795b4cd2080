"""Chooses the tests of `make test` and of CI from their recorded costs (docs/design/testing.md).

The choice depends only on the costs, the collected tests and a seed. So all workers of pytest-xdist make the same one.
Costs and budgets are in seconds of the reference machine.
"""

from __future__ import annotations

import hashlib
import math
import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

from tests.costs import CHEAP, Cost, Costs, Function, function_of

__all__ = [
    "Case",
    "Quotas",
    "by_function",
    "cheapest_detector",
    "for_ci",
    "for_quick",
    "quick_quotas",
    "rotation_seed",
]

QUICK_S: Final = 130.0
"""The budget of `make test`. Of its limit of 300 s, the rest is for collection, fork servers and slower machines."""

DETECTOR_MAX_S: Final = 3.0
"""`make test` contains the cheapest test that detects each seeded bug, unless all its cases cost more than this."""

FILE_MAX_S: Final = 2.0
"""`make test` contains a case of each file, unless the cheapest one costs more than this."""

CI_S: Final = 1_100.0
"""The budget of the tests that CI runs after `make test`. Two cores need about ten minutes for it."""

ALWAYS_IN_CI: Final = ("tests/released/", "tests/test_pages.py::test_python_snippets_run")
"""The compatibility tests. Those in tests/released leave out the snippets of a release that today's pages still have."""

PROCESS_MAX_S: Final = 30.0
"""CI contains a case with real processes of each file, unless all cost more than this. Each folder has one in any case."""

UNRECORDED_S: Final = 4.0
"""The assumed cost of a marked case that has not been measured."""

Quotas: TypeAlias = Mapping[Function, int]
"""The number of cases that `make test` runs, for the functions that it does not run completely."""


class Case(NamedTuple):
    """A collected test. is_marked: whether it has the mark `ci`."""

    id: str
    is_marked: bool = False


def by_function(cases: Iterable[Case]) -> dict[Function, list[Case]]:
    found: dict[Function, list[Case]] = {}
    for case in cases:
        found.setdefault(function_of(case.id), []).append(case)
    return found


# -- make test -------------------------------------------------------------------------------------


def quick_quotas(
    costs: Costs, detectors: Iterable[Collection[Function]], budget_s: float = QUICK_S
) -> Quotas:
    """Divide the budget. Every function gets the same time, and runs as many of its cases as fit into that time.

    detectors: groups of functions that run completely, because they detect a seeded bug.

    This does not look at the collected tests, so that CI can tell what `make test` has run.
    """
    small = {function: entry.small for function, entry in costs.items() if entry.small and entry.small.cases}
    quotas = {function: cost.cases if function.name == CHEAP else 0 for function, cost in small.items()}
    for functions in detectors:
        if _total_s(costs, functions) <= DETECTOR_MAX_S:
            quotas |= {function: small[function].cases for function in functions if function in small}
    files = {function.file for function, quota in quotas.items() if quota}
    for function in sorted(small, key=lambda function: (small[function].each_s, function)):
        if function.file not in files and small[function].each_s <= FILE_MAX_S:
            files.add(function.file)
            quotas[function] = 1
    left_s = budget_s - sum(quota * small[function].each_s for function, quota in quotas.items())
    further = [
        (count * cost.each_s, function)
        for function, cost in small.items()
        for count in range(quotas[function] + 1, cost.cases + 1)
    ]
    for _, function in sorted(further):
        left_s -= small[function].each_s
        if left_s < 0:
            break
        quotas[function] += 1
    return {function: quota for function, quota in quotas.items() if quota < small[function].cases}


def cheapest_detector(costs: Costs, named: Iterable[Sequence[Function]]) -> Sequence[Function]:
    """Choose among the tests that a bug names. Each is a list of functions, because files may use the same name."""
    return min(named, key=lambda functions: _total_s(costs, functions), default=())


def _total_s(costs: Costs, functions: Iterable[Function]) -> float:
    """Return the cost of all cases at small sizes. It is infinite for a marked function, which `make test` cannot run."""
    known = [costs[function].small for function in functions if function in costs]
    return sum(cost.total_s if cost.cases else math.inf for cost in known if cost is not None)


def for_quick(cases: Iterable[Case], quotas: Quotas) -> set[Case]:
    """Return the cases of `make test`. Those of a function are evenly spread over its parameters."""
    chosen: set[Case] = set()
    for function, all_cases in by_function(case for case in cases if not case.is_marked).items():
        count = min(len(all_cases), quotas.get(function, len(all_cases)))
        chosen.update(all_cases[number * len(all_cases) // count] for number in range(count))
    return chosen


# -- CI --------------------------------------------------------------------------------------------


def for_ci(
    cases: Sequence[Case], costs: Costs, quotas: Quotas, seed: int, budget_s: float = CI_S
) -> set[Case]:
    """Return the cases that CI runs after `make test`: the required ones, and others as far as the budget allows."""
    done = _done_by_quick(cases, costs, quotas)
    functions = {case: function_of(case.id) for case in cases if case not in done}
    cost_s = {
        case: costs[function].large.each_s if function in costs else UNRECORDED_S
        for case, function in functions.items()
    }
    # A case that costs four times as much is chosen half as often. So many cases run, and each gets its turn.
    order = sorted(functions, key=lambda case: (_uniform(seed, case.id) * math.sqrt(cost_s[case]), case))
    chosen = {
        case
        for case, function in functions.items()
        if function not in costs or case.id.startswith(ALWAYS_IN_CI)
    }
    with_processes = [
        case for case in order if case not in chosen and costs[functions[case]].starts_processes
    ]
    of_files = _first_of_each(
        (functions[case].file, case) for case in with_processes if cost_s[case] <= PROCESS_MAX_S
    )
    of_folders = _first_of_each(
        (functions[case].file.rpartition("/")[0], case) for case in [*of_files, *with_processes]
    )
    chosen.update(of_files, of_folders)
    left_s = budget_s - math.fsum(cost_s[case] for case in chosen)
    for case in order:
        if case not in chosen and cost_s[case] <= left_s:
            left_s -= cost_s[case]
            chosen.add(case)
    return chosen


def _done_by_quick(cases: Sequence[Case], costs: Costs, quotas: Quotas) -> set[Case]:
    """Return the cases of `make test`, except those that do other or much more work at large sizes."""
    same: list[Case] = []
    for function, unmarked in by_function(case for case in cases if not case.is_marked).items():
        entry = costs.get(function)
        if entry is None or _is_same(entry.small, Cost(len(unmarked), entry.large.each_s)):
            same += unmarked
    return for_quick(same, quotas)


def _is_same(small: Cost | None, large: Cost) -> bool:
    return small is None or (small.cases == large.cases and large.each_s <= 2 * small.each_s)


def _first_of_each(pairs: Iterable[tuple[str, Case]]) -> list[Case]:
    first: dict[str, Case] = {}
    for group, case in pairs:
        first.setdefault(group, case)
    return list(first.values())


def _uniform(seed: int, text: str) -> float:
    return int.from_bytes(hashlib.sha256(f"{seed} {text}".encode()).digest()[:6]) / 2**48


def rotation_seed() -> int:
    """Return the variable SEED, or else a number that is derived from the source. Raises ValueError."""
    if given := os.environ.get("SEED"):
        if not given.isdecimal():
            raise ValueError(f"SEED is {given!r}, but must be a whole number")
        return int(given)
    digest = hashlib.sha256()
    for path in sorted((Path(__file__).parents[1] / "src").rglob("*.py")):
        digest.update(path.read_bytes())
    return int.from_bytes(digest.digest()[:5])
