"""Tests of rolling upgrades of a program (docs/design/rules.md).

Replicas of two versions apply each command with the same result.
"""

from typing import Any, Final

import pytest

from tests.machinery import probe
from tests.machinery.marks import marked
from totora import ConfigurationError, Entry, Node, Replicated, Settings, VersionTooNew, command
from totora.raft.core import versions
from totora.sim import Cluster
from totora.trace.spec.specification import Violation


class Till(Replicated):
    """Version 1 of the program."""

    cents: dict[str, int]

    @command
    def put(self, name: str, cents: int) -> int:
        self.cents[name] = self.cents.get(name, 0) + cents
        return self.cents[name]


class NewTill(Replicated):
    """Version 2 of the program. It adds a bonus to `put`, the command `take` and the attribute `notes`."""

    cents: dict[str, int]
    notes: list[str]

    def __init__(self) -> None:
        super().__init__("Till")

    @command(changed=2)
    def put(self, name: str, cents: int) -> int:
        bonus = 1 if self.program_version >= 2 else 0
        self.cents[name] = self.cents.get(name, 0) + cents + bonus
        return self.cents[name]

    @command(since=2)
    def take(self, name: str, cents: int) -> int:
        self.cents[name] = self.cents.get(name, 0) - cents
        return self.cents[name]


class Program:
    """The program with which a node is started. A test can change it."""

    def __init__(self) -> None:
        self.newer = False

    def __call__(self) -> Till | NewTill:
        return NewTill() if self.newer else Till()


SMALL: Final = Settings(segment_bytes=64 << 10, snapshot_bytes=4 << 10)


@pytest.mark.slow
def test_command_is_refused_until_all_members_support_it() -> None:
    program = Program()
    with Cluster(3, seed=1, machine=program) as cluster:
        old, new = cluster.start().attach(Till()), cluster.attach(NewTill())
        assert old.put.wait("ann", 5) == 5
        program.newer = True
        cluster.restart(1, 2)
        cluster.leader()
        with pytest.raises(VersionTooNew, match="of version 2 of the state machine: node 3 knows version 1"):
            cluster.call(lambda _: new.take("ann", 1), at=1)
        assert cluster.call(lambda _: new.put("ann", 1), at=1) == 6
        cluster.stop(3)
        cluster.leader()
        with pytest.raises(VersionTooNew, match="node 3 cannot be reached"):
            cluster.call(lambda _: new.take("ann", 1), at=2)
        cluster.start(3).settle()
        assert cluster.call(lambda _: new.take("ann", 1), at=3) == 5
        assert new.put.wait("ann", 1) == 7
        cluster.settle()


@pytest.mark.slow
def test_specification_detects_premature_activation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(versions, "common_version", lambda state: state.machine_versions[state.id])
    program = Program()
    with Cluster(3, seed=1, machine=program) as cluster:
        cluster.start().leader()
        program.newer = True
        with pytest.raises(
            Violation, match=r"Machine Version: .* uses version 2, which \[3\] do not support"
        ):
            cluster.restart(1, 2).settle()


def test_premature_command_is_invalid_on_all_nodes() -> None:
    """The client does not check the version first. New programs ignore the command, as old ones do."""
    program = Program()
    with Cluster(3, seed=4, machine=program) as cluster:
        old = cluster.start().attach(Till())
        program.newer = True
        cluster.restart(1, 2).leader()
        cluster.attach(NewTill())

        async def unasked(node: Node[Any]) -> Entry[Any]:
            probe.codec(node).in_force(2)
            return await node.propose(NewTill.take.messages["Till.take"]("ann", 1))

        assert cluster.call(unasked, at=1).index > 0
        assert old.put.wait("ann", 5) == 5
        cluster.restart(3).settle()
        assert {cluster.machine(id).objects["Till"].cents["ann"] for id in cluster.ids} == {5}


@pytest.mark.slow
def test_new_cluster_starts_at_latest_version() -> None:
    with Cluster(3, seed=2, machine=NewTill) as cluster:
        till = cluster.start().attach(NewTill())
        assert till.take.wait("ann", 1) == -1


@pytest.mark.slow
def test_outdated_program_stops_with_hint() -> None:
    program = Program()
    program.newer = True
    with Cluster(3, seed=3, machine=program) as cluster:
        cluster.start().attach(NewTill()).take.wait("ann", 1)
        cluster.settle().stop(3)
        program.newer = False
        with pytest.raises(ConfigurationError, match="this program knows version 1: start the newer program"):
            cluster.start(3)
        program.newer = True
        cluster.start(3)


@pytest.mark.slow
@pytest.mark.parametrize("seed", marked(range(6), release_from=2))
def test_rolling_upgrade_under_faults(seed: int) -> None:
    """Nodes are upgraded at random times, and snapshots are transferred between both versions.

    Results and states are compared continuously.
    """
    program = Program()
    with Cluster(3, seed=seed, machine=program, settings=SMALL) as cluster:
        old = cluster.start().attach(Till())
        for id in cluster.chance.sample(cluster.ids, 3):
            cluster.chaos(8, work=lambda: old.put.wait("ann", 1))
            program.newer = True
            cluster.restart(id)
        cluster.settle()
        assert not [fields for _, _, event, fields in cluster.world.log if event == "diverged"]
        held = old.put.wait("ann", 1)
        assert cluster.attach(NewTill()).take.wait("ann", 1) == held - 1
