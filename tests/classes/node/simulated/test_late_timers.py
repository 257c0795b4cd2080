"""No chain of timers starves the others, and the node warns about one that stays behind the clock."""

from datetime import UTC, datetime, timedelta

import pytest

from tests.machinery.simulated.releases import logged
from tests.released.logs.stored_log import replays
from totora import Context, Transactional, command
from totora.classes.declaring import late_chains
from totora.classes.declaring.late_chains import CHAINS_MAX, LINKS, LateChains
from totora.sim import Cluster

SECOND = timedelta(seconds=1)

NEXT_TIMES = {
    "same time": lambda now, before: before,
    "a second ago": lambda now, before: now - SECOND,
    "backwards": lambda now, before: before - SECOND,
    "too short a period": lambda now, before: before + SECOND / 10**6,
    "before 1970": lambda now, before: datetime(1900, 1, 1, tzinfo=UTC),
    "now": lambda now, before: now,
    "catches up": lambda now, before: before + SECOND,
}


class Chains(Transactional):
    rung: list[str]
    links: int

    @command
    def begin(self, kind: str, links: int) -> None:
        ctx = Context(self)
        ctx.after(0, self.ring, "due")
        ctx.at(before := ctx.now - 1_000 * SECOND, self.link, kind, before, links)

    @command
    def link(self, kind: str, before: datetime, left: int) -> None:
        ctx = Context(self)
        self.links += 1
        if self.links == 2:
            ctx.after(0, self.ring, "meanwhile")
        if left:
            ctx.at(when := NEXT_TIMES[kind](ctx.now, before), self.link, kind, when, left - 1)

    @command
    def ring(self, name: str) -> None:
        self.rung.append(f"{name} after {self.links}")

    @command
    def set(self, *, ahead_s: list[int]) -> None:
        ctx = Context(self)
        for each in ahead_s:
            ctx.at(ctx.now + each * SECOND, self.ring, str(each))


@pytest.fixture
def cluster():
    with Cluster(1, seed=1, machine=Chains) as cluster:
        yield cluster


def state(cluster):
    return cluster.machine(1).objects["Chains"]


def run_chain(cluster, kind, links):
    cluster.start().settle().attach(Chains()).begin.wait(kind, links)
    cluster.expect(lambda: state(cluster).links > links, "the chain ends", within=30)
    return cluster.settle()


@pytest.mark.parametrize("kind", NEXT_TIMES)
def test_timer_for_the_past_follows_those_that_are_due(cluster, kind):
    run_chain(cluster, kind, 2 * LINKS)
    assert state(cluster).rung == ["due after 0", "meanwhile after 2"]
    warned = [each["command"] for each in logged(cluster.world, "timer_behind")]
    assert warned == ([] if kind in ("now", "catches up") else ["Chains.link"])


@pytest.mark.slow
def test_chain_that_catches_up_too_slowly_is_reported(cluster, monkeypatch):
    monkeypatch.setattr(late_chains, "CATCH_UP_NS", 1_000_000)
    assert logged(run_chain(cluster, "catches up", LINKS).world, "timer_behind")


@pytest.mark.slow
@replays("FAIR_TIMERS")
def test_rules_6_keep_their_order(log):
    with Cluster(1, seed=1, machine=Chains) as cluster:
        if log.is_recording:
            run_chain(cluster, "same time", LINKS)
        log.load(cluster.world, "chain")
        assert state(cluster.start().settle()).rung == [
            f"due after {LINKS + 1}",
            f"meanwhile after {LINKS + 1}",
        ]


@pytest.mark.slow
def test_timers_of_an_outage_keep_their_order(cluster):
    cluster.start().settle().attach(Chains()).set.wait(ahead_s=[5, 3, 4, 2])
    cluster.lose_power(1).advance(10).start()
    cluster.expect(lambda: len(state(cluster).rung) == 4, "the timers run", within=5)
    assert [each[0] for each in state(cluster).rung] == ["2", "3", "4", "5"]


def test_number_of_followed_chains_is_limited():
    chains = LateChains()
    for id in range(CHAINS_MAX + 1):
        chains.add(id, 0, 1)
    assert chains.pop(CHAINS_MAX) is None
    assert chains.pop(0) is not None
