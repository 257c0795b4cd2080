"""The time, IDs, timers, events and idempotency keys of commands, with wrong clocks, downtime, snapshots and backups."""

from __future__ import annotations

import asyncio
import random
from datetime import datetime, timedelta
from uuid import UUID

import pytest

from tests.released.logs.stored_log import StoredLog, replays
from totora import Context, Events, Replicated, Settings, command
from totora.classes.objects import Objects
from totora.errors import Compacted, KeyReused
from totora.sim import FAULTS, Cluster
from totora.sim.env.clock import EPOCH_NS, S
from totora.sim.env.gate import spend_command_time
from totora.sim.faults import Injector
from totora.sim.world import World

DAYS_NS = 3 * 86_400 * S
HISTORY = 4
BEFORE_OUTAGE = 5
"""The last index before the outage in the stored log of rules 6."""


class Alarms(Replicated):
    rung: list[tuple[str, datetime]]
    notes = Events(str, history=HISTORY)

    @command
    def now(self) -> datetime:
        return Context(self).now

    @command
    def note(self, text: str) -> tuple[UUID, UUID]:
        self.notes.emit(text)
        if text == "wrong":
            raise ValueError(str(Context(self).uuid()))
        return Context(self).uuid(), Context(self).uuid()

    @command
    def set(self, name: str, delay_s: float) -> int:
        return Context(self).after(delay_s, self.ring, name)

    @command
    def repeat(self, start: datetime, second: int) -> None:
        if second < 6:
            Context(self).at(start + timedelta(seconds=second + 1), self.repeat, start, second + 1)
        self.rung.append((str(second), Context(self).now))

    @command
    def work(self, timers: int = 0) -> None:
        spend_command_time()
        for _ in range(timers):
            Context(self).after(0, self.ring, "")

    @command
    def cancel(self, timer: int) -> bool:
        return Context(self).cancel(timer)

    @command
    def ring(self, name: str) -> None:
        self.rung.append((name, Context(self).now))
        if name == "wrong":
            raise ValueError(name)


def started(size=3, errors_ns=None, transport="tcp", drift_ppm=0):
    """A cluster that node 1 leads, and its object.

    errors_ns: the errors of the wall clocks, by node. drift_ppm: of the monotonic clock of node 1.
    """
    settings = Settings(segment_bytes=4_096, snapshot_bytes=4_096, transport=transport)
    cluster = Cluster(size, seed=1, machine=Alarms, settings=settings)
    cluster.host(1).drift_ppm, cluster.host(1).is_wall_exact = drift_ppm, True
    for id, error_ns in (errors_ns or {}).items():
        cluster.host(id).clock_error_ns = error_ns
    if cluster.start().leader() != 1:
        cluster.transfer(1)
    return cluster.settle(), cluster.attach(Alarms())


def error_s(cluster, time):
    """By how much a time is ahead of the simulated UTC."""
    return time.timestamp() - EPOCH_NS / S - cluster.now


def rung(cluster, id):
    return [name for name, _ in cluster.machine(id).objects["Alarms"].rung]


def first_time(cluster):
    return cluster.machine(1).objects["Alarms"].rung[0][1]


async def first_events(alarms, after, count):
    events = alarms.notes.listen(after)
    return [await anext(events) for _ in range(count)]


def read_events(cluster, after, count, at):
    """Read with a new subscription, which has no events in memory."""
    alarms = cluster.attach(Alarms())
    return cluster.call(lambda _: first_events(alarms, after, count), at=at)


# -- time


@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("error_ns", [DAYS_NS, -DAYS_NS], ids=["ahead", "behind"])
def test_wrong_clock_of_the_leader_is_ignored(error_ns, transport):
    cluster, alarms = started(errors_ns={1: error_ns}, transport=transport)
    with cluster:
        assert abs(error_s(cluster, alarms.now.wait())) < 1
        alarms.set.wait("soon", 3)
        cluster.always(lambda: not rung(cluster, 1), "the timer waits", during=2.5)
        cluster.expect(lambda: rung(cluster, 1), "the timer runs", within=1)


@pytest.mark.slow
@pytest.mark.parametrize("id", [1, 2], ids=["leader", "follower"])
@pytest.mark.parametrize("jump_ns", [DAYS_NS, -DAYS_NS], ids=["ahead", "behind"])
def test_jump_of_one_clock_is_ignored(id, jump_ns):
    cluster, alarms = started()
    with cluster:
        alarms.set.wait("later", 3_600)
        cluster.host(id).shift_clock(jump_ns)
        cluster.advance(1)
        assert abs(error_s(cluster, alarms.now.wait())) < 1
        assert not rung(cluster, 1)


@pytest.mark.slow
def test_time_follows_clocks_that_are_corrected_during_a_term():
    cluster, alarms = started(errors_ns={2: -DAYS_NS, 3: -DAYS_NS})
    with cluster:
        term = cluster.status(1).term
        alarms.set.wait("in an hour", 3_600)
        assert error_s(cluster, alarms.now.wait()) == pytest.approx(-DAYS_NS / S, abs=1)
        cluster.host(2).shift_clock(DAYS_NS)
        cluster.expect(lambda: rung(cluster, 1), "the hour has passed", within=2)
        assert abs(error_s(cluster, alarms.now.wait())) < 1
        assert cluster.status(1).term == term


def test_time_passes_when_all_clocks_are_set_back():
    cluster, alarms = started()
    with cluster:
        before = alarms.now.wait()
        alarms.set.wait("soon", 3)
        for id in cluster.ids:
            cluster.host(id).shift_clock(-DAYS_NS)
        cluster.advance(2)
        assert 1.8 <= (alarms.now.wait() - before).total_seconds() < 2
        cluster.expect(lambda: rung(cluster, 1), "the timer runs", within=2)


@pytest.mark.slow
def test_leader_corrects_its_time_before_its_first_command():
    """At the start of its election, node 2 knows only two of five clocks, and both are wrong."""
    cluster, alarms = started(5, errors_ns={1: DAYS_NS, 2: DAYS_NS})
    with cluster:
        for other in (3, 4, 5):
            cluster.cut(2, other)
        cluster.restart(2).expect(lambda: cluster.status(2).leader == 1)
        cluster.spawn(lambda node: node.transfer(2), at=1)
        cluster.expect(lambda: cluster.role(2) == "candidate")
        time = cluster.spawn(lambda _: alarms.now(), at=2)
        term = cluster.status(2).term
        assert abs(error_s(cluster.heal(), time.result())) < 1
        assert (cluster.leader(), cluster.status(2).term) == (2, term)


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("drift_ppm", [100_000, -100_000], ids=["fast", "slow"])
def test_rate_of_the_monotonic_clock_is_ignored(drift_ppm, size):
    cluster, alarms = started(size, drift_ppm=drift_ppm)
    with cluster:
        for _ in range(10):
            assert abs(error_s(cluster.advance(2.3), alarms.now.wait())) < 0.7
        if size == 1:  # It still leads after a pause, and the call comes before its timers.
            cluster.host(1).pause()
            time = cluster.advance(40).spawn(lambda _: alarms.now(), at=1)
            cluster.host(1).resume()
            assert abs(error_s(cluster, time.result())) < 0.7


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize(
    ("leave", "wait_s"), [("kill", 4), ("lose_power", 4), ("pause", 4), ("pause", 0), ("stay", 0)]
)
def test_clocks_that_are_ahead_in_turn_are_no_majority(leave, wait_s, transport):
    cluster, alarms = started(errors_ns={3: DAYS_NS}, transport=transport)
    with cluster:
        alarms.set.wait("later", 3_600)
        cluster.advance(2).host(3).shift_clock(-DAYS_NS)
        if leave != "stay":
            getattr(cluster.host(3), leave)()
        cluster.advance(wait_s).host(1).shift_clock(DAYS_NS)
        assert abs(error_s(cluster.advance(5), alarms.now.wait())) < 1
        assert not rung(cluster, 1)


@pytest.mark.slow
@pytest.mark.parametrize("id", [1, 2], ids=["leader", "follower"])
def test_clock_that_is_set_back_is_ignored_while_a_member_is_down(id):
    cluster, alarms = started()
    with cluster:
        cluster.kill(3).advance(5).host(id).shift_clock(-DAYS_NS)
        assert abs(error_s(cluster.advance(5), alarms.now.wait())) < 1


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_pause_does_not_set_the_time_back(transport):
    cluster, alarms = started(transport=transport)
    with cluster:
        cluster.advance(25).host(1).pause()
        cluster.advance(12).host(1).resume()
        cluster.advance(2).transfer(1)
        assert abs(error_s(cluster, alarms.now.wait())) < 1


# -- timers


def catch_up_after_an_outage(cluster):
    """Let a chain of timers and a single one become due while the node is down. Returns the last index before that."""
    alarms = cluster.start().settle().attach(Alarms())
    alarms.set.wait("5.5", 5.5)
    alarms.repeat.wait(alarms.now.wait(), 0)
    last_index = cluster.status(1).commit_index
    cluster.kill(1).advance(10).start()
    cluster.expect(lambda: len(rung(cluster, 1)) == 8, "the timers run", within=5)
    return last_index


@replays("FAIR_TIMERS")
def test_timers_of_rules_6_catch_up_in_the_order_of_their_times(log):
    """That includes those that are set for the past."""
    with Cluster(1, seed=1, machine=Alarms) as cluster:
        if log.is_recording:
            assert catch_up_after_an_outage(cluster) == BEFORE_OUTAGE
        log.load(cluster.world, "outage")
        assert rung(cluster.start().settle(), 1) == ["0", "1", "2", "3", "4", "5", "5.5", "6"]


@replays("TIMERS_IN_ORDER")
def test_listed_timer_of_rules_5_overtakes_one_that_is_set_later(log):
    with Cluster(1, seed=1, machine=Alarms) as cluster:
        if log.is_recording:
            catch_up_after_an_outage(cluster)
        log.load(cluster.world, "outage")
        assert rung(cluster.start().settle(), 1)[:4] == ["0", "1", "5.5", "2"]


@replays("BOUNDED_TIME")
def test_time_of_rules_5_that_is_ahead_passes_at_99_percent(log):
    with Cluster(1, seed=1, machine=Alarms) as cluster:
        if log.is_recording:
            alarms = cluster.start().settle().attach(Alarms())
            alarms.now.wait()
            cluster.host(1).shift_clock(-DAYS_NS)
            cluster.advance(10)
            alarms.now.wait()
        log.load(cluster.world, "clock set back")
        cluster.start().settle()
        before, after = log.outcomes()
        assert 9.9 <= (after - before).total_seconds() < 10


def test_skipped_entry_removes_the_timer_that_it_would_execute():
    """Only under rules 6 does a new timer precede one that is due, so that an entry executes another than it names."""
    # After the first entry of the term follow those for "1" and "5.5". The second of them would execute "2".
    settings = Settings(skip_entries=(BEFORE_OUTAGE + 3,))
    with Cluster(1, seed=1, machine=Alarms, settings=settings) as cluster:
        StoredLog("FAIR_TIMERS").load(cluster.world, "outage")
        assert rung(cluster.start().settle(), 1) == ["0", "1", "5.5"]


@pytest.mark.slow
def test_leader_with_two_fast_clocks_asks_the_others_after_a_pause():
    with Cluster(
        2, seed=1, machine=Alarms, settings=Settings(election_min_s=60, election_max_s=70)
    ) as cluster:
        cluster.host(1).drift_ppm = 100_000
        cluster.start().advance(80).transfer(1)
        alarms = cluster.attach(Alarms())
        cluster.advance(2).host(1).pause()
        time = cluster.advance(30).spawn(lambda _: alarms.now(), at=1)
        cluster.host(1).resume()
        assert abs(error_s(cluster, time.result())) < 1


async def keep_busy(cluster, call, count, seconds):
    """Several callers send `count` calls at once, again and again. So the leader always has more to execute."""
    end = cluster.now + seconds

    async def send(delay_s):
        await cluster.world.sleep(delay_s)
        while cluster.now < end:
            await asyncio.gather(*(call() for _ in range(count)))

    await asyncio.gather(*(send(0.01 * number) for number in range(4)))


def test_timer_runs_while_the_leader_is_busy():
    cluster, alarms = started(1)
    with cluster:
        cluster.host(1).command_ns = 10_000_000
        load = cluster.spawn(lambda _: keep_busy(cluster, alarms.work, 6, 5), at=1)
        cluster.advance(1).call(lambda _: alarms.set("soon", 1), at=1)
        cluster.expect(lambda: rung(cluster, 1), "the timer runs", within=2)
        load.result()


@pytest.mark.slow
def test_timers_keep_up_with_the_commands_that_set_them(monkeypatch):
    monkeypatch.setattr("totora.classes.node.timers.timer_runner.ENTRIES_MAX", 2)
    cluster, alarms = started(1)
    with cluster:
        cluster.host(1).command_ns = 10_000_000
        load = cluster.spawn(lambda _: keep_busy(cluster, lambda: alarms.work(timers=2), 6, 6), at=1)
        assert len(cluster.advance(5).machine(1).timers.dues) < 200 < len(rung(cluster, 1))
        load.result()


def test_timer_runs_at_its_time():
    cluster, alarms = started()
    with cluster:
        before = alarms.now.wait()
        alarms.set.wait("soon", 2.5)
        cluster.expect(lambda: rung(cluster, 1), "the timer runs without a write", within=3)
        assert 2.5 <= (first_time(cluster) - before).total_seconds() < 2.6


def test_downtime_counts_for_timers():
    cluster, alarms = started()
    with cluster:
        for name, delay_s in (("second", 600), ("first", 300), ("later", 7_200)):
            alarms.set.wait(name, delay_s)
        cluster.lose_power(*cluster.ids).advance(3_600).start()
        cluster.expect(lambda: rung(cluster, 1), "timers run without a write", within=5)
        assert -5 < error_s(cluster, first_time(cluster)) < 1
        cluster.restart().settle().advance(2)
        assert [rung(cluster, id) for id in cluster.ids] == [["first", "second"]] * 3


def test_timer_runs_once_across_a_failover():
    cluster, alarms = started()
    with cluster:
        alarms.set.wait("wrong", 1)
        assert alarms.cancel.wait(alarms.set.wait("cancelled", 1))
        cluster.partition({1}).advance(5)  # Both leaders append an entry for the timer.
        assert rung(cluster, 2) == ["wrong"]
        cluster.settle().advance(2)
        assert [rung(cluster, id) for id in cluster.ids] == [["wrong"]] * 3


def test_lagging_follower_gets_timers_events_and_keys_in_a_snapshot():
    cluster, alarms = started()
    with cluster:
        cluster.stop(3)
        ids = alarms.note.using(key="key").wait("first")
        alarms.set.wait("before", 0)
        alarms.set.wait("after", 6)
        for _ in range(15):  # Several segments, so that snapshots remove some.
            alarms.cancel.wait(alarms.set.wait("x" * 2_000, 1))
        cluster.advance(3).settle().transfer(3)
        assert any(event == "snapshot_installed" for _, _, event, _ in cluster.world.log)
        assert cluster.call(lambda _: alarms.note.using(key="key")("first"), at=3) == ids
        assert [event.value for event in read_events(cluster, 0, 1, at=3)] == ["first"]
        cluster.expect(lambda: rung(cluster, 3) == ["before", "after"], "the timer runs", within=6)


# -- events and keys


def test_listener_continues_at_another_node():
    cluster, alarms = started()
    with cluster:
        waiting = cluster.spawn(lambda _: first_events(alarms, 0, 2), at=1)
        cluster.advance(0.1)
        for text in "abcd":
            alarms.note.wait(text)
        events = waiting.result(within=1)
        cluster.kill(1).leader()
        events += read_events(cluster, events[-1].position, 2, at=2)
        assert [event.value for event in events] == list("abcd")
        for _ in range(2):  # The second listener gets the events from the memory of the subscription.
            assert cluster.call(lambda _: first_events(alarms, events[0].position, 3), at=2) == events[1:]
        for text in "ef":
            alarms.note.wait(text)
        assert read_events(cluster, events[1].position, HISTORY, at=3)[0].value == "c"
        with pytest.raises(Compacted):
            read_events(cluster, events[0].position, 1, at=3)


def test_repeated_call_gets_the_first_outcome_at_any_node():
    cluster, alarms = started()
    with cluster:
        calls = [cluster.spawn(lambda _: alarms.note.using(key="a")("once"), at=id) for id in cluster.ids]
        ids = calls[0].result()
        assert ids[0] != ids[1]
        assert [call.result() for call in calls] == [ids] * 3
        with pytest.raises(ValueError, match="-") as first:
            alarms.note.using(key="b").wait("wrong")
        alarms.note.using(key="c").wait("last")
        cluster.restart().leader()
        assert alarms.note.using(key="a").wait("once") == ids
        with pytest.raises(ValueError, match=str(first.value)):
            alarms.note.using(key="b").wait("wrong")
        with pytest.raises(KeyReused):
            alarms.note.using(key="a").wait("other")
        assert [event.value for event in read_events(cluster, 0, 3, at=1)] == ["once", "wrong", "last"]


# -- backups


@pytest.mark.slow
def test_restored_cluster_continues_timers_and_repeats_no_id():
    cluster, alarms = started()
    with cluster:
        cluster.advance(10)
        kept = alarms.note.using(key="key").wait("kept")
        alarms.set.wait("kept", 5)
        (event,) = read_events(cluster, 0, 1, at=1)
        time = alarms.now.wait()
        injector = Injector(cluster.world)
        injector.copies = {}
        FAULTS["restore"].inject(injector, random.Random(1))
        copy = cluster.expect(lambda: injector.copies.get("restore"))
        lost_ids, lost_timer = alarms.note.wait("lost"), alarms.set.wait("lost", 1)

    async def continue_from_backup(world):
        """The clock of this world is earlier than the backup."""
        host, alarms = world.hosts[copy.node], Alarms()
        host.disk = copy.disk
        for name in [name for name in host.disk.list() if name.endswith(".checkpoint")]:
            host.disk.remove(name)  # It has a part of the checks of `Cluster`.
        Objects([alarms]).bind(await host.start())
        assert await alarms.now() >= time
        assert await alarms.note.using(key="key")("kept") == kept
        assert not {*await alarms.note("lost")} & {*kept, *lost_ids}
        assert await alarms.set("new", 1) > lost_timer
        first, second = await first_events(alarms, 0, 2)
        assert [first, second] == [event, *await first_events(alarms, event.position, 1)]
        with pytest.raises(Compacted):
            await first_events(alarms, event.position + 1, 1)
        await world.sleep(7)
        assert [name for name, _ in host.machine.objects["Alarms"].rung] == ["new", "kept"]

    World(1, size=0, joiners=3, machine=lambda: Objects([Alarms()])).run(continue_from_backup)
