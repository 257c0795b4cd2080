"""The simulator notices a gate for calls that was not brought up to date."""

import asyncio

import pytest

from tests.machinery import probe
from totora.sim import Cluster
from totora.sim.gate_check import AGREES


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


@pytest.mark.parametrize(
    ("mistake", "words"), [(hold_without_a_cause, "holds its calls"), (open_despite_a_cause, "serves calls")]
)
def test_stale_gate_ends_the_run(mistake, words):
    async def make_mistake(node):
        mistake(node)
        await asyncio.sleep(2)

    with Cluster(1, machine=Total) as cluster:
        cluster.start().settle()
        with pytest.raises(AssertionError, match=f"{AGREES}: node 1 {words}"):
            cluster.call(make_mistake)
