"""Tests of restarts from snapshots in the simulator.

It reports state that would be lost, and checks upgrades that rename or remove attributes.
"""

from collections import defaultdict
from collections.abc import Callable
from typing import Any, Final

import msgspec
import pytest

from totora import ConfigurationError, Replicated, Settings, command
from totora.sim import Cluster, Divergence

SMALL: Final = Settings(segment_bytes=64 << 10, snapshot_bytes=2 << 10)


class NotAnnotated(Replicated):
    def __init__(self) -> None:
        super().__init__()
        self.stock: dict[str, int] = {}

    @command
    def add(self, sku: str, count: int) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + count
        return self.stock[sku]


class OtherType(Replicated):
    balance: int

    @command
    def add(self, sku: str, count: int) -> None:
        self.balance += count * 1.0  # type: ignore[assignment]


class Forgetful(Replicated):
    """A class that does not restore `total` from its state after a restart."""

    stock: dict[str, int]

    def __init__(self) -> None:
        super().__init__()
        self.total = 0

    def prepare(self) -> None:
        if not self.stock:
            self.total = 0

    @command
    def add(self, sku: str, count: int) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + count
        self.total += count
        return self.total


class Indexed(Replicated):
    by_sku: dict[str, list[int]]
    in_order: list[list[int]]

    @command
    def add(self, sku: str, count: int) -> int:
        if sku not in self.by_sku:
            self.in_order.append(self.by_sku.setdefault(sku, []))
        self.by_sku[sku].append(count)
        return sum(map(sum, self.in_order))


class CopiedIndex(Replicated):
    """After a restart its index has equal values, but they are other objects."""

    rows: list[list[int]]

    def prepare(self):
        self.index = [row.copy() for row in self.rows]

    @command
    def add(self, sku: str, count: int) -> None:
        self.rows.append([count])
        self.index.append(self.rows[-1])


class Temporary(Replicated):
    """Only its first state has a value that a restart changes."""

    stock: dict[str, int]

    @command
    def add(self, sku: str, count: int) -> None:
        self.stock = {} if self.stock else defaultdict(lambda: 5, {sku: count})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "why"),
    [
        (NotAnnotated, r"NotAnnotated\.stock is changed by a command, and no snapshot contains it"),
        (CopiedIndex, r"\.rows\[0\]: .the same object as \['CopiedIndex'\]\.index\[0\]"),
        (Temporary, r"at command 1, .* Temporary\.stock has a value of class defaultdict"),
        (OtherType, r"OtherType\.balance is annotated as int, and contains something else"),
        (
            Forgetful,
            r"after a restart from a snapshot .* differ at \['Forgetful'\]\.total.* assign it in prepare",
        ),
    ],
)
def test_state_that_a_restart_would_lose_is_reported(machine: Callable[[], Replicated], why: str) -> None:
    """The first run reports it, although no node takes a snapshot."""
    with Cluster(1, machine=machine) as cluster:
        stock: Any = cluster.start().attach(machine())
        stock.add.wait("pear", 1)
        stock.add.wait("pear", 1)
        with pytest.raises(Divergence, match=why):
            cluster.check()
        cluster.close()


@pytest.mark.slow
def test_restarted_node_keeps_shared_objects():
    with Cluster(3, machine=Indexed) as cluster:
        stock = cluster.start().attach(Indexed())
        stock.add.wait("pear", 1)
        cluster.settle().call(lambda node: node.snapshot(), at=3)
        cluster.restart(3)
        assert stock.add.wait("pear", 2) == 3
        assert cluster.settle().machine(3).objects["Indexed"].in_order == [[1, 2]]


class Pairs:
    """A custom state machine that restores its tuples as lists."""

    def __init__(self):
        self.pairs = []

    def apply(self, command: int) -> None:
        self.pairs.append((command, command))

    def query(self, query: int) -> bool:
        return (query, query) in self.pairs

    def snapshot(self):
        yield msgspec.msgpack.encode(self.pairs)

    def restore(self, parts):
        self.pairs = msgspec.msgpack.decode(b"".join(parts))


def test_restore_of_a_custom_machine_is_checked():
    with Cluster(1, machine=Pairs) as cluster:
        cluster.start().apply(1)
        with pytest.raises(Divergence, match=r"pairs\[0\]: 'a tuple' and 'a list': correct snapshot"):
            cluster.check()
        cluster.close()


def test_restore_that_fails_is_reported():
    class Strict(Pairs):
        def restore(self, parts):
            self.pairs = msgspec.msgpack.decode(b"".join(parts), type=list[int])

    with Cluster(1, machine=Strict) as cluster:
        cluster.start().apply(1)
        with pytest.raises(Divergence, match="could not restart from its own snapshot: ValidationError"):
            cluster.check()
        cluster.close()


class Stock(Replicated):
    """Version 1 of the program."""

    stock: dict[str, int]
    adds: int

    @command
    def add(self, sku: str, count: int) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + count
        self.adds += 1
        return self.stock[sku]


class Renamed(Replicated, renamed={"items": "stock"}, removed={"adds": 2}):
    """Version 2 of the program, with other names."""

    items: dict[str, int]

    def __init__(self) -> None:
        super().__init__("Stock")

    @command
    def add(self, sku: str, count: int) -> int:
        self.items[sku] = self.items.get(sku, 0) + count
        return self.items[sku]


class Undeclared(Renamed):
    """Version 2 of the program, without the declaration of the changes."""

    __totora_changes__ = Replicated.__totora_changes__


@pytest.mark.slow
def test_nodes_are_upgraded_one_by_one_to_a_program_with_other_names() -> None:
    """Each node was stopped for longer than the log is kept, so it starts with the snapshot of another one."""
    newer = [False]
    with Cluster(3, seed=1, machine=lambda: Renamed() if newer[0] else Stock(), settings=SMALL) as cluster:
        stock = cluster.start().attach(Stock())

        def work(sku: str) -> None:
            for _ in range(60):
                stock.add.wait(sku, 1)

        for id in cluster.ids:
            cluster.kill(id)
            work(f"sku {id}")
            newer[0] = True
            cluster.start(id).settle()
            newer[0] = id == 3
        work("sku 1")
        cluster.settle()
        assert cluster.status(3).snapshot_index > 0
        for id in cluster.ids:
            items = cluster.machine(id).objects["Stock"].items
            assert items == {"sku 1": 120, "sku 2": 60, "sku 3": 60}
        assert "diverged" not in {event for _, _, event, _ in cluster.world.log}


@pytest.mark.slow
def test_undeclared_rename_prevents_start() -> None:
    newer = [False]
    with Cluster(3, seed=1, machine=lambda: Undeclared() if newer[0] else Stock(), settings=SMALL) as cluster:
        stock = cluster.start().attach(Stock())
        for _ in range(60):
            stock.add.wait("pear", 1)
        cluster.settle().stop(3)
        newer[0] = True
        with pytest.raises(ConfigurationError, match=r"contains Undeclared\.stock"):
            cluster.start(3)
        newer[0] = False
        cluster.start(3)
