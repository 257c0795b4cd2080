"""Entries of release 0.1.0 keep their effect, and new ones follow the later rules (docs/design/rules.md)."""

from typing import Any

import pytest
from msgspec import ValidationError

from tests.released.logs.stored_log import replays
from totora import ConfigurationError, Replicated, command, query
from totora.machines import Objects
from totora.objects import Dict, Locks
from totora.sim import Cluster

pytestmark = pytest.mark.slow


class Stock(Replicated):
    left: int
    steps: list[str]

    @command
    def add(self, count: int) -> int:
        self.left += count
        return self.left

    @query
    def is_empty(self) -> bool:
        return self.left == 0

    @command
    def add_twice(self) -> str:
        """Call other commands, which 55eaf35 allowed. The calls have no effect here, and their results are always true."""
        self.add(1)  # type: ignore[unused-awaitable]
        if not self.is_empty():  # type: ignore[truthy-bool]
            self.steps.append("it is not empty")
        self.add(1)  # type: ignore[unused-awaitable]
        self.steps.append("end")
        return "done"


class Document(Replicated):
    _version: int

    @command
    def edit(self) -> int:
        self._version += 1
        return self._version


class Sloppy(Replicated):
    count: int

    @command
    def add(self) -> list[str]:
        self.count += 1
        return [self.count]  # type: ignore[list-item]


class Shop(Replicated):
    """A class whose commands use another replicated object of the program."""

    sold: int

    def __init__(self) -> None:
        super().__init__()
        self.prices = Dict(float, "prices")
        self.locks = Locks()

    @command
    def sell(self, how: str) -> str:
        prices: Any = self.prices
        match how:
            case "get":
                prices.get("pear")
            case "put":
                prices.put("pear", 0.5)
            case "wait":
                prices.get.wait("pear")
            case "iteration":
                list(prices.items())
            case _:
                with self.locks.lock("till"):
                    pass
        self.sold += 1
        return "sold"


def shop() -> Objects:
    shop = Shop()
    objects = Objects([shop, shop.prices, shop.locks])
    objects.bind(Refusing(), in_use=lambda: False)
    return objects


class Refusing:
    """A node that accepts no calls. A replica must not send any."""

    clock: Any = None

    def apply(self, command: Any, /, *, timeout_s: float | None = None) -> Any:
        raise AssertionError(f"{command} is sent by a replica")

    def query(self, query: Any, /, *, read: object = None, timeout_s: float | None = None) -> Any:
        raise AssertionError(f"{query} is asked by a replica")

    def wait(self, ask: object, /) -> Any:
        raise AssertionError("a replica waits")


def bound() -> Stock:
    stock = Stock()
    Objects([stock]).bind(Refusing(), in_use=lambda: False)
    return stock


@replays("REFUSE_NESTED_CALLS")
def test_nested_call_fails_under_new_rules(log) -> None:
    """Earlier entries keep their effect, even on a node that applies them again. That node sends no calls again."""
    with Cluster(3, seed=1, machine=bound) as cluster:
        stock = cluster.attach(Stock())
        if log.is_recording:
            cluster.start()
            assert [stock.add_twice.wait() for _ in range(3)] == ["done"] * 3
        log.load(cluster.world, "own commands")
        cluster.start().settle()
        with pytest.raises(ConfigurationError, match=r"add\.direct"):
            stock.add_twice.wait()
        cluster.restart().settle()
        assert len(cluster.values(1)) == 4, "the log has only the calls of the test"
        for id in cluster.ids:
            held = cluster.machine(id).objects["Stock"]
            assert (held.left, held.steps) == (0, ["end"] * 3)
        events = {event for _, _, event, _ in cluster.world.log}
        assert "call_ignored" in events
        assert "diverged" not in events


@replays("REFUSE_NESTED_CALLS")
def test_nested_dict_or_lock_call_is_refused(log) -> None:
    """In 55eaf35 the call created a coroutine that was never awaited, and the command succeeded."""
    with Cluster(3, seed=1, machine=shop) as cluster:
        outside = cluster.attach(Shop())
        if log.is_recording:
            cluster.start()
            assert [outside.sell.wait(how) for how in ("get", "put")] == ["sold", "sold"]
        log.load(cluster.world, "other objects")
        cluster.start().settle()
        refused = {
            "get": "prices.get",
            "put": "prices.put",
            "wait": "prices.get",
            "iteration": "prices.iteration",
            "acquire": "Locks.acquire",
        }
        for how, name in refused.items():
            with pytest.raises(ConfigurationError, match=f"^{name} is called within a command .* argument$"):
                outside.sell.wait(how)
        assert [cluster.machine(id).objects["Shop"].sold for id in cluster.ids] == [2, 2, 2]
        events = {event for _, _, event, _ in cluster.world.log}
        assert "call_ignored" in events
        assert "diverged" not in events


@replays("CHECKED_RESULTS")
def test_wrong_result_type_is_reported(log) -> None:
    """Replicas compare results. With 55eaf35 the result was an error of msgspec."""
    with Cluster(1, machine=Sloppy) as cluster:
        if log.is_recording:
            with pytest.raises(ValidationError):
                cluster.start().attach(Sloppy()).add.wait()
        log.load(cluster.world, "wrong type")
        with pytest.raises(ConfigurationError, match="took effect"):
            cluster.start().attach(Sloppy()).add.wait()
        assert log.outcomes() == [ValidationError]


@replays("OWN_VERSION_ATTRIBUTE")
def test_legacy_version_attribute_is_preserved(log) -> None:
    """55eaf35 stored the version of the program in an attribute with this name."""
    with Cluster(1, machine=Document) as cluster:
        if log.is_recording:
            document = cluster.start().attach(Document())
            assert [document.edit.wait() for _ in range(2)] == [2, 3]
        log.load(cluster.world, "two edits")
        assert cluster.start().attach(Document()).edit.wait() == 4


def test_version_attribute_of_a_new_cluster_has_the_value_of_its_class() -> None:
    with Cluster(1, machine=Document) as cluster:
        assert cluster.start().attach(Document()).edit.wait() == 1
