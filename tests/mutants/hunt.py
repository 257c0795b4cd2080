"""Searches for a seeded bug: random runs with one seed after the other, until one violates the property of the bug."""

from __future__ import annotations

import warnings
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cache
from typing import Final

from tests.mutants import BUGS
from tests.mutants.bug import InvalidPatch
from totora.sim.simulation import Plan, simulate

__all__ = ["SEEDS_MAX", "Catch", "hunt", "plan_of"]

SEEDS_MAX: Final = 500


@dataclass
class Catch:
    """The result of a search.

    seed: the first seed that finds the bug; None if none does.
    runs: the number of runs, including the last one.
    violated: the number of runs that violated each property, or in which the patch crashed.
    """

    name: str
    seed: int | None = None
    runs: int = 0
    violated: Counter[str] = field(default_factory=Counter)


def plan_of(name: str, seed: int) -> Plan:
    """Unless the bug names a workload, clients append to the log with even seeds, and use keys and values with odd ones."""
    return Plan(seed=seed, workload=BUGS[name].workload or ("kv" if seed % 2 else "log"))


def hunt(name: str, seeds: Iterable[int] = range(SEEDS_MAX)) -> Catch:
    """Find a run that fails only with the bug. If the bug names no property, any counts."""
    bug, catch = BUGS[name], Catch(name)
    # A run that ends at a violation leaves coroutines that are never awaited.
    warnings.filterwarnings("ignore", "coroutine .* was never awaited", RuntimeWarning)
    for seed in seeds:
        plan = plan_of(name, seed)
        catch.runs += 1
        try:
            with bug.insert():
                broken = simulate(plan).broken
        except InvalidPatch as error:
            catch.violated[str(error)] += 1
            continue
        if broken is None:
            continue
        catch.violated[broken] += 1
        if (broken in bug.violates or not bug.violates) and _passes(plan):
            catch.seed = seed
            break
    return catch


@cache
def _passes(plan: Plan) -> bool:
    return simulate(plan).broken is None
