"""If a command takes effect and its caller cannot get the result, the error says that it took effect."""

from dataclasses import dataclass
from typing import Any

import pytest

from tests.released.logs.stored_log import replays
from totora import ConfigurationError, RemoteError, Replicated, Transactional, command, evolved
from totora.sim import Cluster

pytestmark = pytest.mark.slow


@dataclass(frozen=True)
class Key:
    number: int


@evolved(renamed={"number": "former"})
@dataclass(frozen=True)
class Renamed:
    number: int


RESULTS = {
    "large integer": (int, lambda: 2**64),
    "surrogate": (str, lambda: "\ud83d"),
    "in a list": (list[int], lambda: [2**64]),
    "in a renamed field": (Renamed, lambda: Renamed(2**64)),
    "untyped": (Any, lambda: [2**64]),
    "without an encoding": (Any, object),
    "without a copy": (Any, {}.keys),
    "records as untyped keys": (Any, lambda: {Key(1): 1}),
    "records as keys of another type": (tuple[int, ...], lambda: {Key(1): 1}),
    "other type": (Key, lambda: [1]),
}


def counter(base, result):
    hint, make = RESULTS[result]

    def add(self):
        self.count += 1
        return make()

    add.__annotations__ = {"return": hint}
    body = {"__annotations__": {"count": int}, "add": command(add), "__module__": __name__}
    return type("Counter", (base,), body)


@pytest.mark.parametrize("base", [Replicated, Transactional])
@pytest.mark.parametrize("result", RESULTS)
def test_error_says_whether_the_command_took_effect(result, base):
    """With an idempotency key, the caller gets the encoded result, as a client does."""
    kind = counter(base, result)
    with Cluster(1, machine=kind) as cluster:
        add = cluster.start().attach(kind()).add.using(key="k")
        for _ in range(2):
            with pytest.raises((ConfigurationError, RemoteError)) as raised:
                add.wait()
            count = cluster.machine(1).objects["Counter"].count
            raised.match("(took effect|succeeded), but its result" if count else "failed, because")
            assert count <= 1


@pytest.mark.parametrize(
    ("result", "error"), [("without a copy", TypeError), ("in a renamed field", OverflowError)]
)
@replays("UNSENT_RESULTS")
def test_earlier_rules_keep_the_error_that_replicas_compare(log, result, error):
    kind = counter(Replicated, result)
    with Cluster(1, machine=kind) as cluster:
        if log.is_recording:
            with pytest.raises(error):
                cluster.start().attach(kind()).add.wait()
        log.load(cluster.world, result)
        cluster.start().settle()
        assert log.outcomes() == [error]
