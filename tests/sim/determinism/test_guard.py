"""Tests of the guard of determinism.

It reports code that reads a clock or a random number in the simulation, and does not affect other code.
"""

import asyncio
import datetime as dt
import logging
import os
import random
import secrets
import sys
import tempfile
import threading
import time
import types
import uuid
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from random import random as draw
from time import monotonic_ns
from typing import Any, Final

import pytest

from totora.errors import RaftError
from totora.raft.node.runtime import Runtime
from totora.sim import Cluster, NondeterminismError, Plan, Simulation, World
from totora.sim.determinism import guard
from totora.sim.determinism.guard import guarded
from totora.sim.env.clock import VirtualLoop
from totora.sim.workloads.key_value import Command, KeyValue, Put
from totora.state.determinism import callers, interception


def play(what: Callable[[], object]) -> None:
    async def main() -> None:
        what()
        await asyncio.sleep(1)

    with guarded():
        VirtualLoop().run(main())


def with_default(
    clock: Callable[[], float] = time.monotonic, *, rng: Callable[[], float] = random.random
) -> float:
    return clock()


class Mine(datetime):
    pass


class Lease:
    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self.now = clock

    @staticmethod
    def drawn(*, rng: Callable[[], float] = random.random) -> float:
        return rng()


UTCNOW: Final = "utcnow"
"""`utcnow` is deprecated but still used."""

FOUND: dict[str, Callable[[], object]] = {
    "time.time": lambda: [time.time()],
    "time.time_ns": lambda: [time.time_ns()],
    "time.monotonic": lambda: [time.monotonic()],
    "time.monotonic_ns": lambda: [monotonic_ns()],
    "time.perf_counter": lambda: [time.perf_counter()],
    "time.process_time": lambda: [time.process_time()],
    "time.clock_gettime": lambda: time.clock_gettime(0),
    "time.localtime": lambda: [time.localtime()],
    "time.gmtime": lambda: [time.gmtime()],
    "time.ctime": lambda: [time.ctime()],
    "time.strftime": lambda: time.strftime("%Y"),
    "datetime.datetime.now": lambda: dt.datetime.now(dt.UTC),
    "datetime.datetime.utcnow": lambda: [getattr(dt.datetime, UTCNOW)()],
    "datetime.date.today": lambda: [dt.date.today()],  # noqa: DTZ011
    "random.random": lambda: [draw()],
    "random.randint": lambda: random.randint(1, 6),
    "random.shuffle": lambda: random.shuffle([1, 2]),
    "random.seed": lambda: random.seed(1),
    "random.Random": lambda: [random.Random().random()],
    "uuid.uuid1": lambda: [uuid.uuid1()],
    "uuid.uuid4": lambda: [uuid.uuid4()],
    "secrets.token_hex": lambda: [secrets.token_hex()],
    "secrets.randbelow": lambda: secrets.randbelow(3),
    "os.urandom": lambda: os.urandom(3),
}

HIDDEN: dict[str, tuple[str, Callable[[], object]]] = {
    "from datetime import datetime": ("datetime.datetime.now", lambda: datetime.now(dt.UTC)),
    "a subclass": ("datetime.datetime.now", lambda: Mine.now(dt.UTC)),
    "a default": ("time.monotonic", lambda: [with_default()]),
    "a default of a method": ("time.time", lambda: Lease().now()),
    "a default by name": ("random.random", lambda: [Lease.drawn()]),
    "what draws from the system": ("os.urandom", lambda: random.SystemRandom().random()),
    "what draws for others": ("random.Random", lambda: next(tempfile._RandomNameSequence())),  # type: ignore[attr-defined]
}


@pytest.mark.slow
@pytest.mark.parametrize("what", FOUND)
def test_clock_and_random_calls_are_detected(what: str) -> None:
    with pytest.raises(NondeterminismError) as raised:
        play(FOUND[what])
    error = raised.value
    assert error.what == what
    assert Path(error.file) == Path(__file__)
    assert error.line == FOUND[what].__code__.co_firstlineno
    assert str(error).startswith(f"{error.file}:{error.line}: <lambda> calls {what}(), ")
    assert "put the time into the command" in str(
        error
    ) or "pass the value as an argument of the command" in str(error)


@pytest.mark.parametrize("how", HIDDEN)
def test_aliased_calls_are_detected(how: str) -> None:
    what, ask = HIDDEN[how]
    with pytest.raises(NondeterminismError) as raised:
        play(ask)
    assert raised.value.what == what
    assert Path(raised.value.file) == Path(__file__)


def import_something() -> None:
    module = types.ModuleType("of_a_user")
    exec("import time\nSTARTED = time.time()", vars(module))  # noqa: S102


ALLOWED: dict[str, Callable[[], object]] = {
    "a generator with a later seed": lambda: ((one := random.Random()).seed(7), one.random()),
    "a generator with a seed": lambda: random.Random(7).random(),
    "a time that was given": lambda: (time.gmtime(0), time.strftime("%Y", time.gmtime(0)), time.ctime(3)),
    "a date that was given": lambda: (datetime(2020, 1, 1, tzinfo=dt.UTC), dt.date.fromordinal(1)),
    "logging": lambda: logging.getLogger("totora.test").debug("it looks at the clock"),
    "logging that is formatted": lambda: logging.Formatter("%(asctime)s").format(
        logging.makeLogRecord({"msg": "it looks at the clock"})
    ),
    "asyncio": lambda: asyncio.get_running_loop().time(),
    "an identifier of a name": lambda: uuid.uuid5(uuid.NAMESPACE_DNS, "x"),
    "an import": import_something,
}


@pytest.mark.parametrize("what", ALLOWED)
def test_deterministic_and_internal_calls_are_allowed(what: str) -> None:
    play(ALLOWED[what])


def test_other_threads_and_loops_are_ignored() -> None:
    seen: list[float] = []

    def other() -> None:
        seen.append(time.time())

    def ask() -> None:
        thread = threading.Thread(target=other)
        thread.start()
        thread.join()

    play(ask)
    with guarded():
        seen += [time.time(), asyncio.run(a_real_loop()), random.random()]
        assert datetime.now(dt.UTC) > datetime(2020, 1, 1, tzinfo=dt.UTC)
    assert len(seen) == 4


async def a_real_loop() -> float:
    return time.time()


def test_guard_restores_originals() -> None:
    """This also applies to nested simulations and to a simulation that failed."""

    def held() -> list[object]:
        return [
            time.time, monotonic_ns, draw, random.Random.seed, os.urandom, uuid.uuid4, with_default.__defaults__,
            with_default.__kwdefaults__["rng"], vars(datetime)["now"], vars(dt.date)["today"], Lease.__init__.__defaults__,
        ]  # fmt: skip

    before = held()
    with guarded():
        assert all(one is not other for one, other in zip(before, held(), strict=True))
        assert not isinstance(datetime.now, types.BuiltinFunctionType)
        with pytest.raises(NondeterminismError):
            play(lambda: [time.time()])
        with pytest.raises(NondeterminismError):
            play(lambda: [draw()])
    assert all(one is other for one, other in zip(before, held(), strict=True))
    assert isinstance(datetime.now, types.BuiltinFunctionType)


def test_guard_keeps_foreign_patches() -> None:
    """A tool that replaces the time functions may start or end during a simulation, or end after it."""
    real = time.time
    with pytest.MonkeyPatch.context() as patch:
        with guarded():
            patch.setattr(time, "time", lambda: 7.0)
            assert time.time() == 7.0
        assert time.time() == 7.0
    assert time.time is not real, "what it found was watched, so that is what it puts back"
    assert time.time() > 7.0
    with guarded():
        pass
    assert time.time is real


def test_late_module_attribute_is_detected() -> None:
    module = types.ModuleType("totora_test_of_a_user")
    sys.modules[module.__name__] = module
    try:
        with guarded():
            pass
        exec("from time import time\ndef ask(): time()", vars(module))  # noqa: S102
        with pytest.raises(NondeterminismError):
            play(module.ask)
    finally:
        del sys.modules[module.__name__]


# -- in a simulation


@pytest.mark.slow
def test_caught_violation_still_ends_run() -> None:
    """A node treats an exception of a state machine as an error of the command.

    The run ends anyway, and the error names the machine.
    """

    class Expiring(KeyValue):
        def apply(self, command: Command) -> Any:
            try:
                self.values["until"] = int(time.time()) + 10
            except Exception:
                return None
            return super().apply(command)

    def script() -> None:
        with Cluster(3, seed=1, machine=Expiring, entry_type=Command) as cluster:
            cluster.start().apply(Put("x", 1))

    where = r"test_guard\.py:\d+: .*Expiring\.apply calls time\.time\(\)"
    with pytest.raises(NondeterminismError, match=where) as raised:
        script()
    assert "last events:" in raised.value.__notes__[0]


@pytest.mark.slow
@pytest.mark.parametrize("what", ["time.time_ns", "random.random", "uuid.uuid4"])
def test_guard_is_active_in_every_simulation(what: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Seeded bug: the runtime reads a clock or random number without its ports."""
    asks: dict[str, Callable[[], object]] = {
        "time.time_ns": lambda: [time.time_ns()],
        "random.random": lambda: [random.random()],
        "uuid.uuid4": lambda: [uuid.uuid4()],
    }
    ask = asks[what]
    tick = Runtime._tick

    def patched(self: Runtime) -> None:
        ask()
        tick(self)

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected()

    monkeypatch.setattr(Runtime, "_tick", patched)
    with pytest.raises(NondeterminismError) as raised:
        World(1).run(scenario)
    assert raised.value.what == what
    report = Simulation(Plan(seed=1, seconds=5)).run()
    assert report.violation is not None
    assert report.violation.startswith(f"NondeterminismError: {__file__}:")


def test_script_may_read_clock_between_calls() -> None:
    with Cluster(1, seed=1) as cluster:
        cluster.start()
        assert time.time() > 0
        cluster.propose(f"{random.random()}")
        with pytest.raises(RaftError):
            cluster.call(lambda node: node.index_range(100, 200))


@pytest.mark.slow
def test_unused_guard_has_no_overhead(monkeypatch: pytest.MonkeyPatch) -> None:
    """A complete simulation of nodes never calls the guard, and a second start of the guard does not search the modules again."""
    asked: list[str] = []

    def judge(source, frame) -> None:
        # A test tool may read the time during a garbage collection.
        if callers.package_of(frame.f_back) not in callers.TOOLS:
            asked.append(source.name)

    monkeypatch.setattr(guard, "_check_caller", judge)
    Simulation(Plan(seed=3, seconds=20)).run()
    assert asked == []
    before = {name: references for name, (_, _, references) in interception._known.items()}
    with guarded():
        pass
    assert all(interception._known[name][2] is references for name, references in before.items())
