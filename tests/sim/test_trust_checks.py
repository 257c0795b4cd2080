"""The simulator notices a gate for calls that was not brought up to date, and other broken invariants of trust."""

import asyncio

import pytest

from tests.machinery import probe
from totora.sim import Cluster
from totora.sim.trust_checks import AGREES, HAS_VERDICT, IMPLIED
from totora.state.replica.judging.rights import Condition


class Total:
    total = 0

    def apply(self, command: int) -> None:
        self.total += command

    def query(self, _: None) -> int:
        return self.total

    def snapshot(self):
        return [str(self.total).encode()]

    def restore(self, parts):
        self.total = int(b"".join(parts))


def hold_without_a_cause(node):
    probe.applier(node).gate.restrict(refusal=None, is_held=True)


def open_despite_a_cause(node):
    probe.hold_calls(node)
    probe.applier(node).gate.restrict(refusal=None, is_held=False)


def refuse_after_the_cause(node):
    entering(Condition.DAMAGED)(node)
    probe.applier(node).review_release()
    probe.replica(node).auditor.rights.define(Condition.DAMAGED, lambda: False)


def entering(*conditions):
    def enter(node):
        for condition in conditions:
            probe.replica(node).auditor.rights.define(condition, lambda: True)

    return enter


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        (hold_without_a_cause, f"{AGREES}: node 1 holds its calls"),
        (open_despite_a_cause, f"{AGREES}: node 1 serves calls"),
        (entering(Condition.DAMAGED), f"{AGREES}: node 1 takes calls"),
        (entering(Condition.OUTVOTED), f"{IMPLIED}: node 1 is outvoted"),
        (refuse_after_the_cause, f"{AGREES}: node 1 refuses calls"),
        (entering(Condition.REPORTED, Condition.DIFFERING), HAS_VERDICT),
    ],
)
def test_broken_invariant_ends_the_run(mistake, words):
    async def make_mistake(node):
        mistake(node)
        await asyncio.sleep(2)

    with Cluster(1, machine=Total) as cluster:
        cluster.start().settle()
        with pytest.raises(AssertionError, match=words):
            cluster.call(make_mistake)
