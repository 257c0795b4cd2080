"""A class whose command takes any steps, and a model of it with plain dictionaries."""

from dataclasses import dataclass, field

from tests.classes.transactions.machines import Machine
from totora import Context, Events, Table, Transactional, command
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


def state_of(bank, machine):
    """The rows, and the bytes of everything else. The parts of tables depend on their chunks."""
    rows = [list(bank.accounts.items()), list(bank.audit.seen)]
    return rows, [
        part for part in machine.parts() if b"\xa8accounts\xdf" not in part and b"\xa4seen\xdf" not in part
    ]
