"""A simulated command that only the leader executes may use clocks and random numbers, and a seed replays it."""

import os
import random
import secrets
import time
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from functools import partial
from uuid import UUID, uuid1, uuid4

import pytest

from totora import Settings, Table, Transactional, command, query
from totora.classes.effects.applying import EffectsApplier
from totora.sim import Cluster, Divergence, NondeterminismError
from totora.sim.env.clock import EPOCH_NS

pytestmark = pytest.mark.slow

ONCE = Settings(segment_bytes=4 << 20, execute_on="leader")


@dataclass
class Ticket:
    id: UUID = field(default_factory=uuid4)
    at: datetime = field(default_factory=partial(datetime.now, UTC))


class Lottery(Transactional):
    tickets: Table[UUID, Ticket]

    @command
    def draw(self) -> list[str]:
        ticket = Ticket()
        self.tickets[ticket.id] = ticket
        values = (
            *(ticket.id, ticket.at, uuid1(), os.urandom(8), secrets.token_hex(), secrets.randbelow(10**9)),
            *(random.random(), random.sample(range(99), 9), random.Random().random()),
            *(random.SystemRandom().random(), time.time_ns(), time.monotonic(), datetime.now(UTC)),
        )
        return list(map(str, values))

    @command
    def clocks(self) -> tuple[float, float, date, str, int]:
        return (
            time.time(),
            datetime.now(UTC).timestamp(),
            date.today(),  # noqa: DTZ011
            time.strftime("%F"),
            time.gmtime().tm_year,
        )

    @command
    def first(self, names: set[str]) -> str:
        return next(iter(names))

    @query
    def lucky(self) -> float:
        return random.random()


def play(seed):
    with Cluster(seed=seed, machine=Lottery, settings=ONCE) as cluster:
        lottery = cluster.start().attach(Lottery())
        draws = [lottery.draw.wait()]
        cluster.restart().settle()
        draws.append(lottery.draw.wait())
        cluster.check()
        return draws, cluster.trace_sha256


def test_seed_replays_clocks_and_random_numbers():
    (first, second), _ = played = play(1)
    assert play(1) == played
    assert all(one != other for one, other in zip(first, second, strict=True))
    assert play(2)[0][0][0] != first[0]


def test_clocks_show_the_simulated_time():
    with Cluster(machine=Lottery, settings=ONCE) as cluster:
        seconds, stamp, today, text, year = cluster.start().advance(9).attach(Lottery()).clocks.wait()
        assert seconds == pytest.approx(stamp, abs=1e-3) == pytest.approx(EPOCH_NS / 1e9 + cluster.now, abs=1)
        assert (today, text, year) == (
            date(*time.localtime(seconds)[:3]),
            str(today),
            time.gmtime(seconds).tm_year,
        )


def test_command_may_use_the_order_of_a_set():
    with Cluster(machine=Lottery, settings=ONCE) as cluster:
        assert cluster.start().attach(Lottery()).first.wait({"a", "b"}) in {"a", "b"}


@pytest.mark.parametrize("call", [lambda it: it.draw.wait(), lambda it: it.first.wait({"a", "b"})])
def test_command_that_every_node_executes_must_be_deterministic(call):
    with (
        pytest.raises(NondeterminismError),
        Cluster(machine=Lottery, settings=Settings(execute_on="all")) as cluster,
    ):
        call(cluster.start().attach(Lottery()))


def test_query_must_not_draw_random_numbers():
    with pytest.raises(NondeterminismError), Cluster(machine=Lottery, settings=ONCE) as cluster:
        cluster.start().attach(Lottery()).lucky.wait()


def test_replicas_that_lag_behind_are_not_compared():
    with Cluster(machine=Lottery, settings=ONCE) as cluster:
        lottery = cluster.start().attach(Lottery())
        lottery.draw.wait()
        cluster.settle().pause(min(cluster.others(cluster.leader())))
        for _ in range(3):
            lottery.draw.wait()
            cluster.check()


def test_replica_that_leaves_out_effects_is_found(monkeypatch):
    write, skips = EffectsApplier._write, iter([True])
    monkeypatch.setattr(EffectsApplier, "_write", lambda *values: next(skips, False) or write(*values))
    with pytest.raises(Divergence, match="tickets"):
        play(1)
