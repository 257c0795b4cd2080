"""`Context`, `Events`, idempotency keys and delayed jobs, through a client of a real node."""

import asyncio
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise
from uuid import UUID

import pytest

from support.waiting import HANG_S
from totora import (
    Compacted,
    ConfigurationError,
    Context,
    EntryTooLarge,
    Events,
    InvalidRequest,
    KeyReused,
    Node,
    OutcomeUnknown,
    Replicated,
    Service,
    Settings,
    command,
    query,
)
from totora.classes.declaring import idempotency
from totora.classes.declaring.events import EventLog
from totora.objects import Dict, Jobs, Locks, Once, Queue

pytestmark = pytest.mark.slow

HOUR = 3_600


@dataclass
class Ring:
    label: str
    at: datetime


class Alarms(Replicated):
    rings: list[Ring]
    calls: int
    changes = Events(Ring, history=8)

    @command
    def set(self, label: str, delay_s: float) -> tuple[int, datetime]:
        ctx = Context(self)
        return ctx.after(delay_s, self.ring, label), ctx.now

    @command
    def set_at(self, label: str, when: datetime) -> int:
        return Context(self).at(when, self.ring, label=label)

    @command
    def cancel(self, timer: int) -> bool:
        return Context(self).cancel(timer)

    @command
    def ring(self, label: str) -> int:
        if label == "broken":
            raise KeyError(label)
        self.rings.append(ring := Ring(label, Context(self).now))
        position = self.changes.emit(ring)
        ring.label = label.upper()
        return position

    @command
    def repeat(self) -> None:
        Context(self).after(HOUR, self.repeat)
        self.ring.direct("hour")

    @command
    def count(self, tags: frozenset[str], weights: dict[str, float], text: str = "") -> tuple[UUID, str]:
        self.calls += 1
        return Context(self).uuid(), text

    @command
    def misuse(self, how: str) -> None:
        ctx = Context(self)
        {
            "query": lambda: ctx.after(1, self.all),
            "function": lambda: ctx.after(1, print),
            "other object": lambda: ctx.after(1, Alarms().ring, "a"),
            "missing argument": lambda: ctx.after(1, self.ring),
            "wrong argument": lambda: ctx.after(1, self.ring, 5),
            "large argument": lambda: ctx.after(1, self.ring, "a" * 20_000),
            "negative": lambda: ctx.after(-1, self.ring, "a"),
            "nan": lambda: ctx.after(float("nan"), self.ring, "a"),
            "naive": lambda: ctx.at(ctx.now.replace(tzinfo=None), self.ring, "a"),
            "far": lambda: ctx.at(datetime.max.replace(tzinfo=UTC), self.ring, "a"),
            "wrong event": lambda: self.changes.emit("a"),
            "large event": lambda: self.changes.emit(Ring("a" * 70_000, ctx.now)),
        }[how]()

    @query
    def all(self) -> list[Ring]:
        return self.rings

    @query
    def call_count(self) -> int:
        return self.calls

    @query
    def now(self) -> datetime:
        return Context(self).now


class Program:
    def __init__(self):
        self.alarms, self.prices, self.locks = Alarms(), Dict(int), Locks()
        self.jobs = Queue(str, ttl_s=600, deliveries_max=3, retry_delay_s=HOUR)
        settings = Settings(request_timeout_s=HANG_S)
        self.service = Service(self.alarms, self.prices, self.locks, self.jobs, settings=settings)

    def labels(self):
        return [ring.label for ring in self.alarms.all.wait()]


@pytest.fixture
def program():
    program = Program()
    with program.service.testing():
        yield program


def test_timers_run_in_order_at_their_times(program):
    alarms = program.alarms
    before = datetime.now(UTC)
    _, now = alarms.set.wait("late", 3 * HOUR)
    assert before - timedelta(seconds=1) <= now <= datetime.now(UTC) + timedelta(seconds=1)
    cancelled, _ = alarms.set.wait("cancelled", 2 * HOUR)
    early = alarms.set_at.wait("early", now + timedelta(hours=1))
    assert [alarms.cancel.wait(cancelled), alarms.cancel.wait(cancelled)] == [True, False]
    program.service.advance(HOUR / 2)
    assert program.labels() == []
    program.service.advance(timedelta(days=2))
    assert [(ring.label, (ring.at - now) // timedelta(hours=1)) for ring in alarms.all.wait()] == [
        ("EARLY", 1),
        ("LATE", 3),
    ]
    assert not alarms.cancel.wait(early)


def test_timer_runs_without_other_commands(program):
    program.alarms.set.wait("soon", 0.05)
    program.alarms.set_at.wait("past", datetime(1900, 1, 1, tzinfo=UTC))
    assert {event.value.label for event in islice(program.alarms.changes.listen(0), 2)} == {"soon", "past"}


def test_node_uses_its_own_timers_and_leases_if_another_was_created_later():
    async def main():
        alarms, locks = Alarms(), Locks()
        first, _ = (
            Node(
                1, {1: ("127.0.0.1", 1)}, bind=("127.0.0.1", 0), objects=[alarms, locks], data_dir=":memory:"
            )
            for _ in range(2)
        )
        async with first, asyncio.timeout(60):
            await alarms.set("soon", 0.01)
            assert (await anext(alarms.changes.listen(0))).value.label == "soon"
            async with locks.lock("a"):
                assert await locks.lock("a").try_acquire() is None
            assert await locks.lock("a").try_acquire() is not None

    asyncio.run(main())


def test_advance_runs_each_repetition_and_expires_keys(program):
    program.alarms.repeat.wait()
    program.prices.put.wait("offer", 1, ttl_s=5.25 * HOUR)
    program.service.advance(5.5 * HOUR)
    times = [ring.at for ring in program.alarms.all.wait()]
    assert [(later - earlier) // timedelta(hours=1) for earlier, later in pairwise(times)] == [1] * 5
    assert program.prices.get.wait("offer") is None


def test_advance_begins_the_next_period_of_a_job_until_the_test_ends():
    locks, records, periods = Locks(), Dict(str), []
    service = Service(locks, records)
    once = Once("report", per_s=24 * HOUR, locks=locks, records=records)
    with service.testing():
        for _ in range(2):
            assert once.wait(lambda run: periods.append(run.period))
            service.advance(24 * HOUR)
        service.close()
        assert once.wait(lambda run: periods.append(run.period))
    with service.testing():
        assert once.wait(lambda run: periods.append(run.period))
    assert periods[0] < periods[1] < periods[2] > periods[3]


def test_advance_needs_a_test_cluster():
    with pytest.raises(ConfigurationError, match="testing"):
        Program().service.advance(1)


def test_failed_timer_is_logged_and_not_repeated(program, caplog):
    program.alarms.set.wait("broken", HOUR)
    program.alarms.set.wait("next", HOUR)
    with pytest.warns(RuntimeWarning, match="the timer for Alarms.ring raised KeyError: 'broken'"):
        program.service.advance(5 * HOUR)
    assert program.labels() == ["NEXT"]
    (record,) = (each for each in caplog.records if getattr(each, "event", "") == "timer_failed")
    assert (record.fields["command"], record.fields["cause"]) == ("Alarms.ring", "KeyError")
    assert "test_time_and_events.py" in record.fields["place"]


def test_misuse_is_refused_and_leaves_nothing(program):
    errors = {
        "query": ConfigurationError,
        "function": ConfigurationError,
        "other object": ConfigurationError,
        "missing argument": TypeError,
        "wrong argument": InvalidRequest,
        "large argument": EntryTooLarge,
        "negative": ValueError,
        "nan": ValueError,
        "naive": ValueError,
        "far": ValueError,
        "wrong event": InvalidRequest,
        "large event": EntryTooLarge,
    }
    for how, error in errors.items():
        with pytest.raises(error):
            program.alarms.misuse.wait(how)
    with pytest.raises(ConfigurationError, match="only within a command"):
        Context(program.alarms)
    program.service.advance(HOUR)
    position = program.alarms.ring.wait("first")
    assert program.labels() == ["FIRST"]
    assert next(program.alarms.changes.listen(0)).position == position


def test_context_of_a_finished_command_is_refused():
    contexts = []

    class Keeping(Replicated):
        @command
        def keep(self) -> None:
            contexts.append(Context(self))

    with Service(keeping := Keeping()).testing():
        keeping.keep.wait()
        (ctx,) = contexts
        for use in lambda: ctx.now, lambda: ctx.after(1, keeping.keep), lambda: ctx.cancel(1):
            with pytest.raises(ConfigurationError, match="create a new one"):
                use()


def test_timers_can_be_cancelled_without_a_cluster():
    alarms = Alarms()
    timer, _ = alarms.set.direct("a", 5)
    assert [alarms.cancel.direct(timer), alarms.cancel.direct(timer)] == [True, False]


def test_number_of_timers_is_limited(program, monkeypatch):
    monkeypatch.setattr("totora.classes.declaring.timers.TIMERS_MAX", 1)
    program.jobs.put.wait("first", delay_s=HOUR)
    with pytest.raises(OverflowError, match="timers are pending"):
        program.jobs.put.wait("second", delay_s=HOUR)
    assert program.jobs.count.wait() == Jobs(0, 0, 1)


def test_size_of_all_timers_is_limited(program, monkeypatch):
    monkeypatch.setattr("totora.classes.declaring.timers.CALLS_BYTES_MAX", 2_500, raising=False)
    timer, _ = program.alarms.set.wait("a" * 1_000, HOUR)
    program.alarms.set.wait("b" * 1_000, 60)
    with pytest.raises(OverflowError, match="2,500 bytes"):
        program.alarms.set.wait("c" * 1_000, HOUR)
    program.alarms.cancel.wait(timer)
    program.service.advance(60)
    for name in "cd":
        program.alarms.set.wait(name * 1_000, HOUR)


def test_commands_work_without_a_cluster():
    alarms = Alarms()
    assert alarms.set.direct("a", 5)[1] == datetime(2000, 1, 1, tzinfo=UTC)
    assert alarms.ring.direct("a") + 1 == alarms.ring.direct("b") == alarms.changes.position
    assert len({alarms.count.direct(frozenset(), {})[0] for _ in range(100)}) == 100


def test_random_numbers_cover_their_ranges():
    random = Context(Alarms()).random
    assert all(800 < count < 1_200 for count in Counter(random.randint(-1, 1) for _ in range(3_000)).values())
    assert {random.choice("abc") for _ in range(100)} == set("abc")
    assert {int(random.uniform(2, 5)) for _ in range(100)} == {2, 3, 4}
    orders = set()
    for _ in range(200):
        random.shuffle(items := [1, 2, 3])
        orders.add(tuple(items))
    assert len(orders) == 6


# -- events


def test_events_are_copies_and_resume_at_a_position(program):
    changes = program.alarms.changes
    positions = [program.alarms.ring.wait(label) for label in "abc"]
    events = list(islice(changes.listen(0), 3))
    assert [(event.position, event.value.label) for event in events] == list(
        zip(positions, "abc", strict=True)
    )
    assert next(changes.listen(positions[1])) == events[2]


def test_late_or_foreign_position_is_compacted(program):
    positions = [program.alarms.ring.wait(str(number)) for number in range(30)]
    for position in 0, positions[0], positions[-1] + 1:
        with pytest.raises(Compacted, match="read the current state"):
            next(program.alarms.changes.listen(position))
    assert [event.position for event in islice(program.alarms.changes.listen(positions[-9]), 8)] == positions[
        -8:
    ]
    for position in -1, "3", 1 << 64:
        with pytest.raises(InvalidRequest):
            program.alarms.changes.listen(position)


def test_listeners_share_one_subscription(program, monkeypatch):
    pages = []
    page = EventLog.page
    monkeypatch.setattr(EventLog, "page", lambda *arguments: pages.append(found := page(*arguments)) or found)

    async def main():
        start = await program.alarms.ring("start")
        listeners = [program.alarms.changes.listen(start) for _ in range(100)]
        with pytest.raises(TimeoutError):  # A cancelled step loses nothing, and does not disturb the others.
            await asyncio.wait_for(anext(listeners[0]), 0.01)
        for label in "abc":
            steps = asyncio.gather(*map(anext, listeners))
            await program.alarms.ring(label)
            assert {event.value.label for event in await steps} == {label}

    asyncio.run(main())
    assert len(pages) == 3


# -- idempotency keys


def test_repeated_call_gets_the_first_outcome(program):
    count, tags = program.alarms.count.using(key="k"), [str(number) for number in range(50)]
    first = count.wait(frozenset(tags), {"a": 1, "b": 2.5})
    program.service.close()
    assert count.wait(frozenset(reversed(tags)), weights={"b": 2.5, "a": 1.0}, text="") == first
    for other in (
        lambda: count.wait(frozenset(tags), {"a": 1}),
        lambda: program.alarms.ring.using(key="k").wait("a"),
    ):
        with pytest.raises(KeyReused):
            other()
    assert program.alarms.count.using(key=None).wait(frozenset(tags), {"a": 1, "b": 2.5}) != first
    assert (program.alarms.call_count.wait(), program.labels()) == (2, [])
    for _ in range(2):
        with pytest.raises(KeyError, match="broken"):
            program.alarms.ring.using(key="error").wait("broken")


def test_concurrent_calls_take_effect_once_and_in_order(program):
    async def main():
        put = program.jobs.put
        return await asyncio.gather(put("a"), put.using(key="k")("b"), put.using(key="k")("b"), put("c"))

    assert asyncio.run(main()) == [1, 2, 2, 3]
    assert program.prices.put.using(key="p").wait("a", 1) == program.prices.put.using(key="p").wait("a", 1)


def test_keys_are_forgotten_after_a_day_or_too_many_others(program, monkeypatch):
    def call(key):
        return program.alarms.count.using(key=key).wait(frozenset(), {})

    first = call("old")
    program.service.advance(23 * HOUR)
    kept = call("newer")
    assert call("old") == first
    program.service.advance(2 * HOUR)
    call("newest")
    assert (call("newer") == kept, call("old") == first) == (True, False)
    monkeypatch.setattr(idempotency, "KEYS_MAX", 3)
    call("fourth")
    assert call("newer") != kept


def test_call_whose_outcome_was_dropped_is_not_executed_again(program, monkeypatch):
    monkeypatch.setattr(idempotency, "OUTCOMES_BYTES_MAX", 2_500)
    calls = [program.alarms.count.using(key=key) for key in "abc"]
    outcomes = [call.wait(frozenset(), {}, "x" * 1_000) for call in calls]
    with pytest.raises(OutcomeUnknown, match="was executed"):
        calls[0].wait(frozenset(), {}, "x" * 1_000)
    assert calls[1].wait(frozenset(), {}, "x" * 1_000) == outcomes[1]
    assert program.alarms.call_count.wait() == 3


def test_invalid_uses_of_keys_are_refused():
    program = Program()
    for key in "", "k" * 256, 5, b"k", "\ud800":
        with pytest.raises(InvalidRequest):
            program.alarms.ring.using(key=key)
    for method in (
        program.alarms.all,
        program.prices.get,
        program.jobs.take,
        program.locks.lock("a").try_acquire,
    ):
        with pytest.raises(ConfigurationError, match="no idempotency key"):
            method.using(key="k")


# -- delayed jobs


def test_delayed_job_joins_the_end_of_the_queue(program):
    jobs = program.jobs
    jobs.put.wait("delayed", delay_s=HOUR)
    assert (jobs.try_take.wait(), jobs.count.wait()) == (None, Jobs(0, 0, 1))
    jobs.put.wait("plain")
    program.service.advance(HOUR)
    for value in "plain", "delayed":
        with jobs.take.wait() as task:
            assert task.value == value
    with pytest.raises(InvalidRequest):
        jobs.put.wait("never", delay_s=-1)


def test_failed_job_is_retried_after_a_delay_until_it_is_a_dead_letter(program):
    jobs = program.jobs

    async def fail():
        async with await jobs.take():
            raise ConnectionError

    jobs.put.wait("mail")
    jobs.take.wait().give_back.wait(delay_s=2 * HOUR)
    program.service.advance(HOUR)
    assert jobs.count.wait() == Jobs(0, 0, 1)
    program.service.advance(HOUR)
    with pytest.raises(ConnectionError):
        asyncio.run(fail())
    assert jobs.count.wait() == Jobs(0, 0, 1)
    program.service.advance(HOUR)
    with pytest.raises(ConnectionError), jobs.take.wait():
        raise ConnectionError
    program.service.advance(2 * HOUR)
    assert jobs.count.wait() == Jobs(0, 0, 0)
    assert [letter.deliveries for letter in jobs.dead_letters] == [3]


def test_delays_of_a_queue_take_no_name_of_an_existing_program():
    jobs, delays = Queue(str, "mail"), Dict(int, "mail.delays")
    with Service(jobs, delays).testing():
        assert (jobs.put.wait("a", delay_s=HOUR), delays.get.wait("a")) == (1, None)
