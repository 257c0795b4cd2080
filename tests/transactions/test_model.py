"""Random commands, with an exception at every possible point, against plain dictionaries with deep copies."""

import copy
import random
from dataclasses import dataclass, field

import pytest

from tests.levels import by_level
from tests.transactions.machines import Machine
from totora import Context, Events, InvalidRequest, Table, Transactional, command
from totora.machines.containers import rows
from totora.objects import Queue

KEYS = 14


@dataclass
class Account:
    cents: int = 0
    notes: list[str] = field(default_factory=list)


class Failure(Exception):
    pass


class Audit(Transactional):
    seen: Table[tuple[int, str], None]

    @command
    def note(self, number: int, key: str) -> None:
        self.seen[number, key] = None


class Bank(Transactional):
    accounts: Table[str, Account]
    recent: list[int]
    total: int = 5
    changes = Events(int, history=2)

    def __init__(self):
        super().__init__()
        self.audit, self.jobs = Audit(), Queue(int, name="jobs")

    @command
    def run(self, steps: list[tuple[str, str, int]], fail_at: int) -> list[str]:
        """Returns what the steps have read."""
        seen, ctx = [], Context(self)
        for at, (step, key, number) in enumerate([*steps, ("end", "", 0)]):
            if at == fail_at:
                raise Failure
            if step == "note":
                self.audit.note.direct(number, key)
            elif step in ("job", "delayed"):
                self.jobs.put.direct(number, delay_s=60 * (step == "delayed"))
            elif step == "emit":
                self.changes.emit(number)
            elif step == "timer":
                self.recent.append(ctx.after(60, self.run, [], -1))
            elif step == "cancel":
                seen.append(
                    repr(
                        bool(self.recent)
                        and ctx.cancel(self.recent[-1])
                        and not ctx.cancel(self.recent.pop())
                    )
                )
            else:
                seen.append(repr(change(self, step, key, number)))
        if fail_at == len(steps) + 1:
            self.accounts["last"] = Account(notes={"not", "a", "list"})
        return seen


def change(state, step, key, number):
    """A step that is the same for the object and the model, which sorts its dictionary for it."""
    accounts = state.accounts
    is_table = isinstance(accounts, Table)
    match step:
        case "put":
            accounts[key] = Account(number)
        case "add":
            accounts.setdefault(key, Account()).cents += number
        case "append" if key in accounts:
            accounts[key].notes.append(str(number))
        case "pop":
            return accounts.pop(key, None)
        case "move" if key in accounts:
            accounts[f"{number:02}"] = accounts.pop(key)
        case "clear" if number < 3:
            accounts.clear()
        case "total":
            state.total += number
        case "scan":
            for each in (
                accounts.range(key) if is_table else [each for each in sorted(accounts) if each >= key]
            ):
                accounts[each].cents += 1
                if accounts[each].cents % 4 == 0:
                    del accounts[each]
    return len(accounts), list(accounts.items()) if is_table else sorted(accounts.items()), state.total


@dataclass
class Model:
    accounts: dict = field(default_factory=dict)
    total: int = 5
    noted: set = field(default_factory=set)
    jobs: list = field(default_factory=list)
    events: list = field(default_factory=list)
    timers: int = 0
    delayed: int = 0

    def run(self, steps):
        seen = []
        for step, key, number in [*steps, ("end", "", 0)]:
            if step == "note":
                self.noted.add((number, key))
            elif step in ("job", "delayed"):
                self.jobs.append(number)
                self.delayed += step == "delayed"
            elif step == "emit":
                self.events.append(number)
            elif step == "timer":
                self.timers += 1
            elif step == "cancel":
                seen.append(repr(self.timers > 0))
                self.timers = max(0, self.timers - 1)
            else:
                seen.append(repr(change(self, step, key, number)))
        return seen


STEPS = ["put", "put", "put", "add", "add", "append", "pop", "move", "clear", "total", "scan"]
STEPS += ["note", "job", "delayed", "emit", "timer", "cancel"]


def started():
    bank = Bank()
    return bank, Machine(bank, bank.audit, bank.jobs)


@pytest.mark.parametrize("seed", range(by_level(quick=3, ci=20)))
def test_commands_take_effect_completely_or_not_at_all(seed, monkeypatch):
    monkeypatch.setattr(rows, "CHUNK_MAX", 4)
    rng, model = random.Random(seed), Model()
    bank, machine = started()
    for _ in range(30):
        steps = [
            (rng.choice(STEPS), f"{rng.randrange(KEYS):02}", rng.randrange(KEYS))
            for _ in range(rng.randrange(9))
        ]
        before = machine.checksums(), state_of(bank, machine)
        for fail_at in range(len(steps) + 2):
            with pytest.raises(Failure if fail_at <= len(steps) else InvalidRequest):
                machine.call(bank.run, steps, fail_at)
            assert state_of(bank, machine) == before[1]
        assert machine.checksums() == before[0]

        model = copy.deepcopy(model)
        assert machine.call(bank.run, steps, -1) == model.run(steps)
        assert list(bank.accounts.items()) == sorted(model.accounts.items())
        assert list(bank.audit.seen) == sorted(model.noted)
        queue = bank.jobs.machine
        assert [(id, job.value[0]) for id, job in queue.jobs.items()] == list(enumerate(model.jobs, 1))
        assert len(queue.ready) == len(model.jobs) - model.delayed
        assert len(machine.objects.timers.dues) == model.timers + model.delayed
        assert Bank.changes.events(bank)[-2:] == model.events[-2:]
        if rng.random() < 0.5:
            assert machine.checksums() == machine.all_checksums()
        if rng.random() < 0.2:
            former, (bank, machine) = machine, started()
            machine.restore(former).index = former.index


def state_of(bank, machine):
    """The rows, and the bytes of everything else. The parts of tables depend on their chunks."""
    rows = [list(bank.accounts.items()), list(bank.audit.seen)]
    return rows, [
        part for part in machine.parts() if b"\xa8accounts\xdf" not in part and b"\xa4seen\xdf" not in part
    ]
