"""Searches for a seeded bug: random runs with one seed after the other, until one violates the property of the bug."""

import warnings
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cache
from typing import Final

from tests.mutants.bug import InvalidPatch
from tests.mutants.catalogue import BUGS
from totora.sim.faults import FAULTS
from totora.sim.simulation import Plan, simulate

__all__ = ["SEEDS_MAX", "Catch", "hunt", "plan_of", "runs_allowed"]

SEEDS_MAX: Final = 500

FREQUENT_SEEDS_MAX: Final = 30
FREQUENT: Final = (
    "vote_not_persisted",
    "vote_leaves_before_it_is_durable",
    "consent_claimed_without_it",
    "pre_vote_counted_as_vote",
    "read_without_a_majority",
    "leader_counts_itself_before_its_sync",
    "condition_not_checked",
    "write_not_synced",
)
"""Bugs that most runs find. They get fewer runs, so that a simulator that has become much weaker is noticed."""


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


def runs_allowed(name: str) -> int:
    return FREQUENT_SEEDS_MAX if name in FREQUENT else SEEDS_MAX


def plan_of(name: str, seed: int) -> Plan:
    """Unless the bug names a workload, clients append to the log with even seeds, and use keys and values with odd ones."""
    bug = BUGS[name]
    workload = bug.workload or ("kv" if seed % 2 else "log")
    return Plan(seed=seed, workload=workload, faults=tuple(bug.faults or FAULTS))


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
