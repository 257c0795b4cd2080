"""The manual's steps for correcting a `__post_init__` keep the values that callers have seen."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from totora import Client
from totora.sim import Cluster

pytestmark = pytest.mark.slow


def release(*, adds_tax):
    @dataclass
    class Price:
        cents: int

        def __post_init__(self):
            self.cents += 20 * adds_tax

    class Till:
        def __init__(self):
            self.total = 0

        def apply(self, command: Price) -> int:
            self.total += command.cents
            return self.total

        def query(self, query: None) -> int:
            return self.total

        def snapshot(self):
            yield str(self.total).encode()

        def restore(self, parts):
            self.total = int(next(parts))

    return Till


def test_snapshot_before_the_correction_keeps_the_state():
    current = SimpleNamespace(machine=release(adds_tax=True))
    with Cluster(3, machine=lambda: current.machine()) as cluster:  # noqa: PLW0108 - The class changes.
        world = cluster.start().world
        # A dictionary is not refused, so it stands for the record of a sender without that check.
        assert cluster.apply({"cents": 120}) == 140

        async def take_snapshots(_):
            ports = lambda: world.client_ports(world.fork())  # noqa: E731
            async with Client(world.addresses, machine=current.machine, ports=ports) as client:
                return [await client.snapshot(id) for id in cluster.ids]

        cluster.settle().call(take_snapshots)
        current.machine = release(adds_tax=False)
        for id in cluster.ids:
            assert cluster.restart(id).settle().query(None, at=id) == 140
