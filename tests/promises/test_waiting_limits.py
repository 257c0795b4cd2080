"""The limits of what `test_waiting` promises: exact times, distant and suspended processes, and real threads."""

import asyncio
from contextlib import suppress
from queue import SimpleQueue

import pytest

from support.waiting import HANG_S, eventually, run
from tests.machinery import probe
from tests.machinery.clients import link
from tests.promises.waits import Box, Owner, Trial
from totora import (
    Client,
    NotYet,
    Service,
    Settings,
    SqliteMachine,
    Stale,
    Transactional,
    command,
    not_yet,
    query,
    wake,
)
from totora.facade import own_io
from totora.raft.api.portal import Portal
from totora.raft.client.pending import RequestQueue
from totora.sim import Cluster
from totora.sim.env.sleepers import Sleepers
from totora.sim.world import World

slow = pytest.mark.slow


def test_cut_off_node_does_not_say_not_yet():
    with Trial(entrance="follower") as trial:
        short, long = trial.wait(5), trial.wait(5.5)
        stale = trial.call(lambda node: node.query("", read=Stale(60), timeout_s=6))
        trial.cluster.advance(0.1).partition({trial.node}).advance(6.5)
        assert (short.outcome, long.outcome, stale.outcome) == ("NotYet", "Unavailable", "NotYet")


def test_cut_off_client_does_not_say_not_yet():
    with Trial() as trial:
        short, long = trial.wait(5), trial.wait(6.5)
        trial.cluster.advance(1.2)
        trial.disconnect_client().advance(5.4)
        assert (short.outcome, long.outcome) == ("NotYet", "Unavailable")


@pytest.mark.parametrize("delay_s", [0, 0.1], ids=["before it runs", "when it is parked"])
def test_node_forgets_a_cancelled_query_at_once(delay_s):
    async def cancel(node):
        future = node.query("")
        await asyncio.sleep(delay_s)
        future.cancel()

    with Cluster(1, machine=Owner) as cluster:
        cluster.start().apply("")
        cluster.call(cancel)
        assert probe.applier(cluster.advance(0.01).host(1).running).calls.count == 0


def test_client_does_not_repeat_a_cancelled_query():
    with Trial() as trial:
        wait = trial.wait(60)
        trial.cluster.advance(1.5)
        trial.cancel([wait])
        trial.cluster.advance(1)
        assert trial.pending == 0


@slow
def test_cancelled_waits_end_during_and_after_an_outage():
    with Trial() as trial:
        for event in trial.disconnect_client, lambda: trial.cluster.advance(50).heal().advance(20):
            event()
            waits = [trial.wait(3_600) for _ in range(3)]
            trial.cluster.advance(0.1)
            trial.cancel(waits)
            trial.cluster.advance(10)
            assert trial.pending == 0


@slow
@pytest.mark.parametrize("way", ["apply", "class", "dict"])
@pytest.mark.parametrize("is_silent", [False, True])
def test_first_wait_after_an_outage_leaves_a_cut_off_node(way, is_silent):
    with Trial(way) as trial:
        cluster, earlier = trial.cluster, trial.wait(3_600)
        trial.disconnect_client().advance(100)
        trial.cancel([earlier])
        cluster.heal().expect(lambda: trial.stream, within=30)
        wait = trial.wait(3_600)
        cluster.advance(0.5)
        if is_silent:
            cluster.lose_power(trial.node)
        else:
            cluster.partition({trial.node})
        cluster.advance(4)
        trial.change()
        trial.expect_answer(wait, 8)


@slow
def test_stale_wait_confirms_no_linearizable_one():
    with Trial() as trial:
        current = trial.wait(9)
        stale = trial.call(lambda client: client.query("", read=Stale(60), timeout_s=9))
        trial.cluster.advance(2).partition({1}, {2}, {3}).advance(9)
        assert (current.outcome, stale.outcome) == ("Unavailable", "NotYet")


@slow
@pytest.mark.parametrize(("has_changed", "outcome"), [(False, "NotYet"), (True, "answer")])
def test_suspended_node_asks_the_leader_before_it_answers(has_changed, outcome):
    with Trial(entrance="follower") as trial:
        wait = trial.wait(8)
        trial.cluster.advance(1).pause(trial.node)
        if has_changed:
            trial.change()
        trial.cluster.advance(9).resume().advance(2)
        assert wait.outcome == outcome


@slow
@pytest.mark.parametrize(("has_changed", "outcome"), [(False, "NotYet"), (True, "answer")])
def test_suspended_client_asks_its_node_before_it_answers(has_changed, outcome):
    with Trial() as trial:
        waits, gate = [trial.wait(8), trial.wait(9)], link(trial.client).clock._gate
        trial.cluster.advance(1.5)
        gate.pause()
        trial.cluster.advance(10)
        if has_changed:
            trial.change()
        trial.cluster.advance(7)
        gate.resume()
        trial.cluster.advance(2)
        assert [wait.outcome for wait in waits] == [outcome] * 2


@slow
@pytest.mark.parametrize("entrance", ["follower", "client"])
def test_long_election_fails_no_wait(entrance):
    with Trial(entrance=entrance, election_min_s=10, election_max_s=20) as trial:
        waits = [trial.wait(timeout_s) for timeout_s in range(8, 20)]
        trial.cluster.advance(3).lose_power(trial.leader).advance(17)
        assert {wait.outcome for wait in waits} == {"NotYet"}


@slow
def test_election_does_not_fail_a_wait_for_a_lock_that_is_just_longer_than_its_ttl():
    with Trial("lock", "follower") as trial:
        wait = trial.call(lambda locks: locks.lock("x", ttl_s=10).acquire(timeout_s=10.5))
        trial.cluster.advance(9.9).lose_power(trial.leader).advance(2)
        assert wait.outcome == "NotYet"


@slow
def test_waits_end_with_not_yet_as_soon_as_an_outage_is_over():
    with Trial() as trial:
        waits = [trial.wait(timeout_s) for timeout_s in range(42, 80)]
        trial.cluster.advance(2)
        trial.disconnect_client().advance(40).heal().expect(lambda: trial.stream, within=20)
        trial.cluster.advance(1.1)
        later = [wait for wait in waits if wait.outcome == "waits"]
        trial.cluster.advance(40)
        assert {wait.outcome for wait in later} == {"NotYet"}


@slow
@pytest.mark.parametrize("way", ["apply", "log"])
def test_client_keeps_a_node_whose_leader_is_distant(way):
    with Trial(way, "follower", election_min_s=5, election_max_s=10) as trial:
        for other in trial.leader, trial.other:
            trial.cluster.distance(trial.follower, other, 0.6)
        trial.connect(trial.follower)
        trial.wait(20)
        trial.cluster.advance(10)
        stream, lasting = trial.stream, trial.wait(3_600)
        for timeout_s in 17, 23, 29:
            trial.wait(timeout_s)
        trial.cluster.advance(60)
        assert trial.stream is stream
        trial.change()
        trial.expect_answer(lasting, 5)


@slow
def test_wait_that_begins_at_a_cut_off_node_leaves_it_after_an_outage():
    with Trial() as trial:
        cluster, earlier = trial.cluster, trial.wait(3_600)
        trial.disconnect_client().advance(100)
        trial.change()
        cluster.heal()
        trial.expect_answer(earlier, 30)
        cluster.transfer(trial.other)
        cluster.advance(30).partition({trial.node})
        wait = trial.call(lambda client: client.query("bob", timeout_s=60))
        cluster.advance(2).apply("ann", at=trial.other)
        trial.expect_answer(wait, 10)


@slow
def test_overlapping_waits_keep_a_node_whose_leader_is_distant():
    with Trial(entrance="follower", election_min_s=1, election_max_s=2) as trial:
        for other in trial.leader, trial.other:
            trial.cluster.distance(trial.follower, other, 0.15)
        trial.connect(trial.follower)
        trial.wait(13)
        trial.cluster.advance(1.7)
        stream = trial.stream
        for _ in range(20):
            trial.wait(13)
            trial.cluster.advance(1.7)
        assert trial.stream is stream


@slow
def test_wait_misses_no_change_while_it_takes_over_the_short_attempts():
    with Trial(entrance="follower", election_min_s=1, election_max_s=2) as trial:
        cluster = trial.cluster
        for other in trial.leader, trial.other:
            cluster.distance(trial.follower, other, 0.15)
        trial.connect(trial.follower)
        trial.wait(5)
        cluster.advance(1.5)
        wait = trial.wait(8)
        cluster.advance(3.45).apply("bob", at=trial.leader)
        cluster.advance(0.05).apply("", at=trial.leader)
        trial.expect_answer(wait, 1)


async def outcomes_of(waits):
    return {type(each) for each in await asyncio.gather(*waits, return_exceptions=True)}


@slow
@pytest.mark.parametrize("duration_s", [2, 3, 4])
def test_slow_command_beside_reads_fails_no_wait(duration_s):
    class Slow(SqliteMachine):
        def apply(self, duration_s: int, index: int) -> None:
            world.hosts[1]._machine_thread.spend(duration_s * 10**9)

        def query(self, waits: bool) -> None:
            if waits:
                raise NotYet("nothing has changed")

    async def scenario(world):
        await world.start_all()
        node = (await world.elected()).running
        waits, others = [node.query(True, timeout_s=8 + step / 5) for step in range(20)], []
        for step in range(70):
            others.append(node.apply(duration_s) if step == 40 else node.query(False))
            await world.sleep(0.2)
        await asyncio.gather(*others)
        return await outcomes_of(waits)

    world = World(1, size=1, machine=Slow)
    assert world.run(scenario) == {NotYet}


@slow
@pytest.mark.parametrize("distance_s", [0, 0.04, 0.2])
def test_slow_answer_runs_once_and_fails_no_other_wait(distance_s):
    """The report is the repeated query, so nothing confirms the others while it computes its answer."""

    class Shop(Transactional):
        is_closed: bool = False

        @command
        def close_day(self) -> None:
            self.is_closed = True
            wake(self, "day")

        @query
        def report(self) -> str:
            if not self.is_closed:
                raise not_yet(self, "the day is open", key="day")
            runs.append(world.sleepers.sleep(25 * 10**9))
            return "report"

        @query
        def next_order(self) -> int:
            raise not_yet(self, "no order", key="order")

    async def scenario(_):
        async with Client({follower: world.addresses[follower]}, objects=[shop], ports=lambda: ports):
            report = shop.report.using(timeout_s=60)()
            await world.sleep(5)
            waits = [shop.next_order.using(timeout_s=timeout_s)() for timeout_s in (8.5, 9, 13.5, 18, 22)]
            await world.sleep(2)
            await shop.close_day()
            return await report, await outcomes_of(waits)

    runs, shop = [], Shop()
    with Cluster(2, machine=Shop, settings=Settings(election_min_s=1, election_max_s=2)) as cluster:
        world = cluster.world
        world.sleepers, ports = Sleepers(world.loop), world.client_ports(world.fork())
        (follower,) = cluster.others(cluster.start().leader())
        cluster.distance(1, 2, distance_s)
        assert cluster.spawn(scenario).result(within=60) == ("report", {NotYet})
    assert len(runs) == 1


class _Relayed(Exception):
    """A call would have gone through the event loop of the client."""


@pytest.fixture(params=["machine", "class"])
def served(request):
    """A service on a real node, its query that waits, and a command that does not end the wait."""
    box = Box()
    service = Service(box) if request.param == "class" else Service(machine=Owner())
    with service.testing():
        if request.param == "class":
            first = box.first.using(timeout_s=3_600)
            yield service, first, first.wait, lambda: box.add.using(timeout_s=HANG_S)("")
        else:
            yield (
                service,
                lambda: service.query("ann", timeout_s=3_600),
                lambda: service.wait(service.query, "ann", timeout_s=3_600),
                lambda: service.apply("ann", timeout_s=HANG_S),
            )


@slow
@pytest.mark.parametrize("how", ["relayed", "sent by its task", "sent by an interrupted thread"])
def test_service_forgets_a_query_whose_caller_has_left(served, how, monkeypatch):
    service, ask, block, write = served
    refused, failed = SimpleQueue(), RequestQueue.failed
    monkeypatch.setattr(RequestQueue, "failed", lambda *arguments: refused.put(None) or failed(*arguments))

    def interrupt(*_):
        refused.get(timeout=HANG_S)
        raise KeyboardInterrupt

    def refuse_relay(*_, **__):
        raise _Relayed

    async def ask_and_leave():
        if "thread" in how:
            with pytest.raises(KeyboardInterrupt):
                block()
        else:
            future = ask()
            await asyncio.to_thread(refused.get, timeout=HANG_S)
            future.cancel()

    async def main():
        # A caller may use the client's socket itself only after some calls, and for a limited time.
        while True:
            await write()
            with monkeypatch.context() as patch, suppress(_Relayed):
                patch.setattr(own_io, "_wait_for", interrupt)
                if how != "relayed":
                    patch.setattr(Portal, "call", refuse_relay)
                    patch.setattr(Portal, "submit", refuse_relay)
                await ask_and_leave()
                break
        queries = service._client._own_io.link._requests.queries
        await eventually("the client forgets it", lambda: not queries.requests)
        await eventually("the node forgets it", lambda: not probe.applier(service._test_node).calls.count)

    run(main())


@slow
def test_overdue_wait_of_a_suspended_node_ends_at_its_first_confirmation():
    with Trial(entrance="follower") as trial:
        wait = trial.wait(8)
        trial.cluster.advance(1).pause(trial.follower).advance(9).resume(trial.follower).advance(0.5)
        assert wait.outcome == "NotYet"
