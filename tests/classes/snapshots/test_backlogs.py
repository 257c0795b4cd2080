"""Commands continue while jobs, timers, events and idempotency keys are saved."""

import gc
import random
import sys
from dataclasses import dataclass, field

import msgspec
import pytest

from tests.classes.transactions.machines import Machine
from totora import Context, Events, Removed, Replicated, command
from totora.classes.caller.execution import marked
from totora.classes.declaring import idempotency
from totora.classes.declaring.events import EncodedEvents, event_logs_of
from totora.classes.snapshots.capture import Capture
from totora.classes.store.changes import KeyUsed
from totora.classes.values.attributes import state_of
from totora.objects import Queue
from totora.raft.wire.object_entries import name_of_call
from totora.raft.wire.results import encode_with_digests
from totora.state.apply.parts import StateParts, parts_of
from totora.state.machine.steps import STEP_ITEMS, finish

pytestmark = pytest.mark.slow

DAY_NS = 86_400 * 10**9
RESULTS = encode_with_digests([None])[0]


@dataclass
class Sold:
    number: int
    prices: dict[str, float]
    parts: "list[Sold]" = field(default_factory=list)


class Shop(Replicated):
    sales = Events(Sold, history=100_000)
    recorded = Events(Sold, history=100_000)
    notes = Events(str, history=100_000)
    latest = Events(Sold, history=40)

    @command
    def ring(self, number: int) -> None:
        pass


class World(Machine):
    """Each method in `KINDS` adds one item to a kind of backlog."""

    def __init__(self):
        self.shop, handle = Shop(), Queue(str, "jobs")
        super().__init__(self.shop, handle)
        self.queue, self.letters, self.delays = handle.machine, handle._letters, handle._delays
        self.claims, self.endings = handle._claims, handle._endings

    def ready(self, number):
        self.queue.put.direct(b"job %d" % number)

    def leased(self, number):
        self.ready(number)
        lease, _ = self.claims.take.direct(DAY_NS, 9)
        self.endings.report.direct(lease, f"error {number}")
        return lease

    def delayed(self, number):
        self.delays.put.direct(b"job %d" % number, DAY_NS - number)

    def dead(self, number):
        self.letters.reject.direct(self.leased(number), f"reason {number}")

    def waiting_workers(self, number):
        self.claims.take.direct(DAY_NS, 9)

    def timers(self, number):
        Context(self.shop).after(1e6 - number, self.shop.ring, number)

    def keys(self, number):
        if (key := f"key {number * 7_919 % 100_003}") not in self.objects.keys.keys:
            self.objects.keys.keep(KeyUsed(key, b"fingerprint", "Shop.ring", is_new=True), RESULTS)

    def events(self, number):
        event = Sold(number, {"b": 1, "a": number}, [Sold(1, {}, [Sold(2, {"c": 0})])])
        self.shop.sales.emit(event)
        self.shop.latest.emit(event)

    def text_events(self, number):
        self.shop.notes.emit(f"note {number}")

    def recorded_events(self, number):
        (log,) = (each for each in event_logs_of(self.shop) if each.name == "recorded")
        log.add_recorded(self.shop, log.codec.encode(Sold(number, {})), log.history(self.shop).last + 1)

    def fill(self, kind, count):
        with self.entry():
            for number in range(count):
                getattr(self, kind)(number)
        return self

    def change(self, chance):
        """Add, replace or remove some item."""

        def one(mapping):
            return chance.choice([*mapping] or [0])

        queue, timers, number = self.queue, self.objects.timers, chance.randrange(100_000)
        with self.entry():
            chance.choice(
                [
                    *[lambda: getattr(self, chance.choice(KINDS))(number)] * 6,
                    lambda: self.ready(number),
                    lambda: queue.done.direct(one(queue.taken)),
                    lambda: self.claims.decline.direct(one(queue.leases.ttls)),
                    lambda: queue.leases.keep.direct([one(queue.leases.ttls)]),
                    lambda: self.delays.retry.direct(one(queue.taken), DAY_NS),
                    lambda: self.letters.requeue.direct(one(self.letters.letters)),
                    lambda: timers.cancel(one(timers.dues)),
                    lambda: (
                        timers.dues
                        and finish(self.objects.program.stored.execute(timers.begin_firing(one(timers.dues))))
                    ),
                ]
            )()

    def model(self):
        """The part for each attribute, as releases with plain dictionaries and lists encode it in one step."""

        def plain(value):
            if isinstance(value, tuple):
                return list(map(msgspec.Raw, value[0])) if isinstance(value[0], EncodedEvents) else value[
                    0
                ], value[1]
            return {key: value[key] for key in value} if hasattr(value, "keys") else value

        return [
            msgspec.msgpack.encode((name, each.stored, plain(getattr(replica, each.name))))
            for name, replica in self.objects.objects.items()
            for each in state_of(type(replica)).attributes.values()
        ]


KINDS = [
    "ready",
    "leased",
    "delayed",
    "dead",
    "waiting_workers",
    "timers",
    "keys",
    "events",
    "text_events",
    "recorded_events",
]


@pytest.fixture
def small_limits(monkeypatch):
    """A few items fill several chunks and fragments."""
    for name, value in {
        "store.containers.rows.CHUNK_MAX": 4,
        "store.containers.backlog.RECENT_MAX": 2,
        "snapshots.fragments.FRAGMENT_ITEMS": 7,
        "plain.scan.CHUNK_VALUES_MAX": 7,
    }.items():
        monkeypatch.setattr(f"totora.classes.{name}", value)


def count_calls(work):
    """The number of calls of functions, also of those in C."""
    events, former = [], sys.getprofile()
    gc.disable()  # A collection may call the finalizers of other tests.
    sys.setprofile(lambda *_: events.append(None))
    try:
        work()
    finally:
        sys.setprofile(former)
        gc.enable()
    return len(events)


def costs(world):
    """The work while commands wait, the most work for a later piece, and the size of the largest piece."""
    world.objects.capture().verify_all()  # This fills the caches.
    capture = world.objects.capture()
    paused = count_calls(lambda: list(iter(capture.step, False)))
    pieces, taken, works = StateParts((), capture, 0).pieces(), [], []
    while not taken or taken[-1] is not None:
        works.append(count_calls(lambda: taken.append(next(pieces, None))))
        if taken[-1] is not None and taken[-1].verify is not None:
            works.append(count_calls(taken[-1].verify))
    return (
        paused,
        max(works),
        max(len(piece.data) for piece in taken[:-1] if piece.verify is not None or piece.data[:1] == b"\1"),
    )


@pytest.mark.parametrize("kind", KINDS)
def test_no_step_of_a_capture_grows_with_the_backlog(kind, small_limits):
    small, large = (costs(World().fill(kind, count)) for count in (50, 250))
    assert large[0] == small[0]
    assert large[1] <= 1.2 * small[1]
    assert large[2] <= 1.2 * small[2]


@pytest.mark.parametrize("seed", range(6))
def test_saved_state_is_that_of_the_capture_whatever_changes_meanwhile(seed, small_limits, monkeypatch):
    monkeypatch.setattr(idempotency, "KEYS_MAX", 20)
    chance, world = random.Random(seed), World()
    for kind in KINDS:
        world.fill(kind, chance.choice([1, 14, 43]))
    for _ in range(2):
        expected, at_once = world.model(), world.objects.capture().verify_all()
        capture, pieces = world.objects.capture(), []
        for piece in StateParts((), capture, 0).pieces():
            world.change(chance)
            pieces.append(piece)
        for piece in pieces:
            if piece.verify is not None:
                piece.verify()
        parts = list(parts_of(piece.data for piece in pieces))
        assert [part for part in parts if part in expected] == expected
        assert capture.compared_checksums == at_once.compared_checksums
        assert capture.compared_checksums.former == at_once.compared_checksums.former
        # A capture that has not made the parts decodes each at once, as earlier releases do.
        earlier = Capture(world.objects.objects).verify_all(expected).compared_checksums
        compared = [name for name in earlier if "Shop.recorded" not in name]
        assert [capture.compared_checksums[name] for name in compared] == [earlier[name] for name in compared]
        world = World()
        with marked():
            world.objects.restore(iter(parts))
        assert world.model() == expected


def new_backlog():
    return World().objects.timers.dues


@pytest.mark.parametrize("seed", range(5))
def test_backlog_behaves_like_a_dictionary(seed, small_limits):
    chance, backlog, model = random.Random(seed), new_backlog(), {}
    for _ in range(500):
        key, value = chance.randrange(60) << chance.choice([0, 9]), chance.choice([0, -5, 1 << 40, 1 << 70])
        match chance.randrange(8):
            case 0 if model:
                assert backlog.popleft() == (first := next(iter(model)), model.pop(first))
            case 1:
                assert backlog.pop(float(key), "none") == model.pop(key, "none")
            case 2 if key in model:
                del backlog[key], model[key]
            case 3:
                backlog.extend(new := {key + n: value for n in range(6) if key + n not in model})
                model |= new
            case _:
                backlog[key] = model[key] = value
        assert (len(backlog), backlog.get(key), key in backlog) == (len(model), model.get(key), key in model)
        assert list(backlog.items()) == list(model.items())
    assert (list(backlog), list(backlog.values()), "text" in backlog) == ([*model], [*model.values()], False)


def test_another_thread_finds_each_item_at_every_line_of_a_change(small_limits):
    """The leader's thread reads timers and keys while the event loop applies entries."""
    backlog, stable, seen = new_backlog(), {}, []

    def read(frame, event, arg):
        seen.append(all(key in backlog and backlog.get(key) == value for key, value in stable.items()))
        return read

    former = sys.gettrace()
    sys.settrace(read)
    try:
        for key in range(20):
            backlog[key] = stable[key] = key
            backlog[key // 2 if key // 2 in stable else key] = key // 2 if key // 2 in stable else key
            if key % 3 == 2:
                del stable[next(iter(stable))]
                backlog.popleft()
    finally:
        sys.settrace(former)
    assert set(seen) == {True}


def test_lease_that_ends_beyond_64_bits_is_saved(small_limits):
    world, restored = World().fill("leased", 1), World()
    world.queue.take.direct(1 << 64)
    capture = world.fill("waiting_workers", 9).objects.capture()
    restored.objects.restore(iter(list(capture.parts())))
    assert restored.queue.leases.ends == world.queue.leases.ends


def test_garbage_collector_visits_few_items_of_a_backlog():
    world = World()
    queue, timers = world.queue, world.objects.timers
    for id in range(10_000):
        queue.put.direct(b"")
        timers.insert(id, id, b"", 0)
    for _ in range(2):  # A tuple within a tuple may need a collection of its own.
        gc.collect()
    for rows in (
        queue.jobs._rows,
        queue.ready._rows,
        queue._ids,
        timers.calls._rows,
        timers._deadlines._order,
    ):
        visited, waiting = 0, [rows]
        while waiting:
            inside = gc.get_referents(waiting.pop())
            visited += len(inside)
            waiting += [each for each in inside if gc.is_tracked(each) and not isinstance(each, type)]
        assert visited < 1_500


def test_timers_of_removed_objects_are_cancelled_in_steps(monkeypatch):
    kept, *removed = shops = [Shop(name) for name in ("kept", "first", "second")]
    machine, count, work = Machine(kept, *(Removed(2, each) for each in removed)), 3 * STEP_ITEMS, [0]
    timers = machine.objects.timers

    def counted(function):
        def call(*args):
            work[-1] += 1
            return function(*args)

        return call

    machine.objects.use_version(1)
    with machine.entry():
        for number in range(count):
            for shop in shops:
                Context(shop).after(1_000, shop.ring, number)
        monkeypatch.setattr("totora.classes.declaring.timers.name_of_call", counted(name_of_call))
        monkeypatch.setattr(type(timers), "cancel", counted(type(timers).cancel))
        steps = machine.objects.migrate_in_steps(1, 2)
        while next(steps, None) is not None:
            work.append(0)
    assert max(work) <= STEP_ITEMS
    assert sum(work) == 5 * count, "each timer is read once, and two of three are cancelled"
    assert list(map(name_of_call, timers.calls.values())) == ["kept.ring"] * count


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("is_trimmed", [False, True])
def test_scan_remembers_events_only_if_one_is_shared(is_shared, is_trimmed):
    """Commands may remove events from the history before the scan reaches them."""
    world = World()
    with world.entry():
        for number in range(100):
            world.shop.sales.emit(Sold(number, {}))
    (kept,) = (each.kept(world.shop) for each in event_logs_of(world.shop) if each.name == "sales")
    if is_shared:
        kept[1] = kept[0]
    capture = world.objects.capture()
    while capture.step():
        pass
    if is_trimmed:
        kept.clear()
    list(capture.parts())
    assert bool(capture._inspector()._scan.corrections) == is_shared
    assert is_shared or len(capture._inspector()._scan._seen) < 20
