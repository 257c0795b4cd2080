"""Finds the tests that the seeded bugs name, and those among them that `make test` runs."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Final

from tests.machinery.costs import Costs, Function
from tests.machinery.selection import Quotas, cheapest_detector, quick_quotas
from tests.mutants import BUGS

__all__ = ["DETECTED_MIN", "in_make_test", "locations", "quotas_of"]

TESTS: Final = Path(__file__).parents[1]

DETECTED_MIN: Final = 0.9
"""The share of the seeded bugs that `make test` must detect."""


@cache
def locations() -> dict[str, list[Function]]:
    """Return the test functions with each name."""
    found = defaultdict(list)
    for path in sorted(TESTS.glob("*/**/test_*.py")):
        for name in re.findall(r"^(?:async )?def (test_\w+)", path.read_text(), re.MULTILINE):
            found[name].append(Function(path.relative_to(TESTS).as_posix(), name))
    return dict(found)


def _cheapest(costs: Costs) -> dict[str, Sequence[Function]]:
    return {
        name: cheapest_detector(costs, [locations()[test] for test in bug.tests if test in locations()])
        for name, bug in BUGS.items()
    }


def quotas_of(costs: Costs) -> Quotas:
    """Return the selection of `make test`."""
    return quick_quotas(costs, _cheapest(costs).values())


def in_make_test(costs: Costs) -> dict[str, Sequence[Function]]:
    """Return a named test for each bug that has one of which `make test` runs all cases."""
    left_out = quotas_of(costs).keys() | {
        function for function, entry in costs.items() if entry.small and not entry.small.cases
    }
    return {name: tests for name, tests in _cheapest(costs).items() if tests and left_out.isdisjoint(tests)}
