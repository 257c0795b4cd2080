"""A replay in runs of batches has exactly the outcome of a replay batch by batch.

Each test gives a hand-made log to an applier without a node. The history of a replay lists all that the state machine,
the observer, the callers and the callbacks of `at` have seen, in the order in which that happened.
"""

import random
from bisect import bisect_left
from collections import Counter, deque
from functools import partial
from itertools import pairwise

import msgspec
import pytest

from tests.machinery.probe import Limits
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.wire.entries import EntryCodec
from totora.rules import RULES, Rule
from totora.state.apply.applier import SLICE_NS, SLICE_STEPS_MAX, Applier
from totora.state.apply.local_machine import LocalMachine
from totora.state.apply.progress import SLOW_NS, Surroundings
from totora.state.apply.runs import RUN_MAX, Runs
from totora.state.machine.moment import CURRENT
from totora.state.machine.signature import signature_of
from totora.types import FAR_NS

FAILING, SLOW = 0, 1
SHARED, RECORD, TEXT, NOTHING, UNSENDABLE, NUMBER = range(2, 8)


class Receipt(msgspec.Struct):
    number: int
    share: float


class Journal:
    """A state machine that adds each of its calls to the history. Each command chooses another kind of result."""

    def __init__(self, replay):
        self.replay = replay
        self.numbers = []

    def apply(self, command: int) -> object:
        progress = self.replay.applier.progress
        self.replay.note("apply", command, CURRENT.change is not None, progress.changed_index)
        # Later commands change this list after it has been returned.
        self.numbers[:] = [*self.numbers[-3:], progress.applied_index]
        if command == FAILING:
            raise LookupError(self.numbers[-1])
        if command == SLOW:
            self.replay.time_ns += SLICE_NS
        results = {SHARED: self.numbers, RECORD: Receipt(self.numbers[0], 0.5), TEXT: str(self.numbers)}
        return (results | {NOTHING: None, UNSENDABLE: object()}).get(command, self.numbers[-1])

    def query(self, query: None) -> None:
        pass

    def use_version(self, version):
        self.replay.note("use_version", version)


class TimedJournal(Journal):
    def pass_time(self, age_ns):
        self.replay.note("pass_time", age_ns)
        self.numbers.append(age_ns)
        if age_ns % 7 == 0:
            self.replay.time_ns += SLOW_NS
        if age_ns % 11 == 0:
            raise LookupError(age_ns)

    def next_deadline(self):
        return None


class Replay:
    """An applier together with its clock, its log and its observer.

    old_index: the last entry that was written before the start of the node.
    late_callers: the commands whose callers begin to wait only when the applier settles their batch.
    barriers: the batches that end with these entries are not admitted until the applier has nothing else to do.
    """

    def __init__(
        self, kind, batches, old_index=FAR_NS, *, skipped=(), steps=SLICE_STEPS_MAX, run_max=RUN_MAX
    ):
        self.batches, self.old_index, self.log = batches, old_index, self
        self.history, self.late_callers, self.time_ns, self._callbacks = [], set(), 0, deque()
        machine = kind(self)
        self.local = LocalMachine(machine, EntryCodec(int), signature_of(machine))
        around = Surroundings(self, self, lambda work: work(), settle=self._settle, on_slow=self._slow)
        settings = Limits(limits={SLICE_STEPS_MAX: steps, RUN_MAX: run_max}, skip_entries=skipped)
        self.applier = Applier(self.local, around, settings)
        self.barriers = set()
        self.applier.admits = lambda batch: batch.last_index not in self.barriers
        self.applier.start(0, self)

    def note(self, *event):
        self.history.append((self.applier.progress.applied_index, *event))

    def note_state(self, cause):
        progress = self.applier.progress
        indexes = progress.command_index, progress.changed_index, progress.replayed_index
        digests = progress.digests.first_index, bytes(progress.digests), progress.digests.kinds.copy()
        kept = list(self.local.state.kept.parts())
        self.note(
            cause, indexes, progress.batch_count, digests, kept, self.local.time.part(), self.local.rules
        )

    def await_result(self, index):
        self.applier.calls.await_results(
            index, 1, FAR_NS, lambda outcomes: self.note(index, type(outcomes[0]))
        )

    def run(self):
        """Apply the whole log, and return the history."""
        self.applier.committed(self.batches[-1].last_index)
        while self._callbacks:
            self._callbacks.popleft()()
            if self.barriers and not self._callbacks:
                self.note_state("waited")
                self.barriers.remove(min(self.barriers))
                self.applier.wake()
        assert self.applier.progress.applied_index == self.batches[-1].last_index
        self.note_state("end")
        return self.history

    def _settle(self, batches):
        for index in range(batches[0].first_index, batches[-1].last_index + 1):
            if index in self.late_callers:
                self.late_callers.remove(index)
                self.await_result(index)

    def _slow(self, name, duration_ns):
        self.note("slow", name)

    # -- the log

    def batches_from(self, index, max_bytes):
        at = bisect_left(self.batches, index, key=lambda batch: batch.first_index)
        return self.batches[at : at + 200]

    # -- the clock

    def now_ns(self):
        return self.time_ns

    awake_ns = now_ns

    def call_soon(self, callback):
        self._callbacks.append(callback)

    # -- the observer

    def is_old(self, batch):
        return batch.first_index <= self.old_index

    def replaying(self):
        pass

    def replayed(self):
        self.note("replayed", self.applier.progress.replayed_index)

    def passed(self, batch):
        self.note_state("passed")


def add_batch(batches, kind, payloads, *, term=1, rules=RULES, **header):
    first_index = batches[-1].last_index + 1 if batches else 1
    batches.append(
        Batch.build(kind, term, first_index, len(payloads), join_payloads(payloads), rules=rules, **header)
    )


def random_log(chance):
    """Return a log with elections, internal entries, upgrades, invalid commands and batches of various sizes."""
    batches, term, time_ns, version, rules = [], 1, 1_000, 1, chance.choice([0, Rule.MARKS, RULES])
    for number in range(60):
        time_ns += chance.choice([0, 1, 2, 3, -1])
        version += chance.random() < 0.03
        rules = RULES if chance.random() < 0.03 else rules
        is_elected = chance.random() < 0.03
        term += is_elected
        header = {"term": term, "leader_time_ns": time_ns, "machine_version": version, "rules": rules}
        if number == 0 or is_elected or chance.random() < 0.05:
            add_batch(batches, Kind.NOOP, [b""], **header)
            continue
        commands = chance.choices([*range(NUMBER + 1), "no command"], k=chance.choice([1, 1, 1, 1, 2, 5]))
        add_batch(batches, Kind.ENTRIES, list(map(msgspec.msgpack.encode, commands)), **header)
    return batches


def random_history(kind, seed):
    chance = random.Random(seed)
    batches = random_log(chance)
    indexes = range(1, batches[-1].last_index + 1)
    commands = [each.last_index for each in batches if each.kind == Kind.ENTRIES]
    replay = Replay(
        kind,
        batches,
        chance.choice([FAR_NS, chance.choice(indexes)]),
        skipped=tuple(chance.sample(commands, chance.choice([0, 2]))),
        steps=chance.choice([3, 20, SLICE_STEPS_MAX]),
        run_max=chance.choice([2, 7, RUN_MAX]),
    )
    for index in chance.sample(indexes, chance.choice([0, 3])):
        replay.applier.at(index, partial(replay.note_state, index))
    for index in chance.sample(commands, chance.choice([0, 3])):
        replay.await_result(index)
    replay.late_callers.update(chance.sample(commands, 3))
    replay.barriers.update(chance.sample(commands, 2))
    return replay.run()


@pytest.mark.parametrize("kind", [Journal, TimedJournal])
@pytest.mark.parametrize(
    "first_seed", [0, *[pytest.param(seed, marks=pytest.mark.slow) for seed in (10, 20, 30, 40)]]
)
def test_runs_have_the_outcome_of_single_batches(kind, first_seed, monkeypatch):
    seeds, counts = range(first_seed, first_seed + 10), Counter()

    def entries(runs, run, admits, original=Runs.entries):
        counts["batches"] += len(run) - 1
        return original(runs, run, admits)

    monkeypatch.setattr(Runs, "entries", entries)
    in_runs = [random_history(kind, seed) for seed in seeds]
    assert counts["batches"] > 10 * len(seeds), "many batches must have joined a run"
    monkeypatch.setattr(Runs, "find", lambda runs, last_index: [])
    for seed, history in zip(seeds, in_runs, strict=True):
        assert history == random_history(kind, seed), seed


def single_commands(commands):
    batches = []
    add_batch(batches, Kind.NOOP, [b""], leader_time_ns=1)
    for number, command in enumerate(commands):
        add_batch(batches, Kind.ENTRIES, [msgspec.msgpack.encode(command)], leader_time_ns=2 + number)
    return batches


def test_observer_hears_of_a_run_instead_of_each_batch():
    replay, reported = Replay(Journal, single_commands([NUMBER] * 100)), []
    replay.replaying = lambda: reported.append(replay.applier.progress.replayed_index)
    replay.run()
    assert reported == [2, 101]


@pytest.mark.parametrize(
    ("command", "steps", "most"), [(SLOW, SLICE_STEPS_MAX, 1), (NUMBER, 10, 10)], ids=["time", "steps"]
)
def test_run_ends_with_its_slice(command, steps, most):
    """Otherwise a replay would delay the heartbeats."""
    replay = Replay(Journal, single_commands([command] * 100), steps=steps)
    schedule = replay.call_soon
    replay.call_soon = lambda callback: (replay.note("slice"), schedule(callback))
    ends = [index for index, cause, *_ in replay.run() if cause in ("slice", "end")]
    assert max(after - before for before, after in pairwise(ends[1:])) == most


def test_error_that_only_this_node_gets_ends_a_run():
    class OutOfMemory(Journal):
        def apply(self, command: int) -> object:
            if command == FAILING:
                raise MemoryError
            return super().apply(command)

    replay = Replay(OutOfMemory, single_commands([NUMBER, NUMBER, FAILING, NUMBER]))
    with pytest.raises(MemoryError, match="in entry 4"):
        replay.run()
    assert replay.applier.progress.applied_index == 3
    assert not replay.applier.is_between_batches
