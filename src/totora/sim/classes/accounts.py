"""A simulated workload for transactions: a ledger whose commands use rows, keys, jobs, timers and events, and fail at any point.

A model executes the same commands on plain values, and skips those that fail. After each command, and after each restore, the
whole state of the replica must equal the state that the model had after as many commands.
"""

import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, Literal, NamedTuple, cast

import msgspec

from ...classes.declaring.context import Context
from ...classes.declaring.metadata import as_owner
from ...classes.declaring.replicated import Replicated
from ...classes.declaring.tables.table import Table
from ...classes.declaring.transactional import Transactional
from ...classes.objects import Objects
from ...classes.transactions.local import LocalTransaction
from ...errors import ConfigurationError, InvalidRequest
from ...objects.events import Events
from ...objects.queues import Queue
from ...raft.wire.object_entries import name_of_call
from ...state.methods.method import command, query
from ...types import Entry, NodeId
from ..env.gate import spend_command_time
from ..env.sampling import pick
from ..world import Host, World
from .callers import CallersWorkload, Turn

NAMES: Final = tuple("abcdefgh")
EXECUTE: Final = "Bank.execute"
HISTORY: Final = 8
DELAY_MAX_S: Final = 4.0
TIMEOUT_S: Final = 5.0

Step = Literal["pay", "close", "clear", "mail", "mail later", "emit", "set timer", "cancel", "raise", "spoil"]
CHANGES: Final[Sequence[Step]] = (
    "pay",
    "pay",
    "pay",
    "close",
    "mail",
    "mail later",
    "emit",
    "set timer",
    "cancel",
)
FAILURES: Final[Sequence[Step]] = ("raise", "spoil")
"""The steps that make a command fail: it raises an exception, or assigns a row that cannot be stored."""


class Order(msgspec.Struct, frozen=True, array_like=True):
    """The argument of a command of `Bank`, which says what the command does.

    number: identifies the call. The order for its timer has the same number with a minus sign.
    steps: what the command does, each with the name of an account.
    later: the steps that the command's timer performs.
    cancels: the ID of the timer that the command cancels.
    """

    number: int
    steps: tuple[tuple[Step, str], ...] = ()
    later: tuple[tuple[Step, str], ...] = ()
    delay_s: float = 1.0
    cancels: int = 0

    @property
    def fails(self) -> bool:
        return any(step in FAILURES for step, _ in self.steps)

    @property
    def of_timer(self) -> Order:
        return Order(-self.number, self.later)


@dataclass
class Account:
    cents: int
    last_order: int = 0


class Bank(Transactional):
    """A ledger of accounts. Each payment is taken from `reserve`, so the reserve and all accounts add up to 0.

    begins: receives each order before it is executed, and a list that gets the IDs of its timers.
    """

    __totora_like_user__ = True

    accounts: Table[str, Account]
    reserve: int
    orders = Events(int, history=HISTORY)

    def __init__(
        self, mails: Queue[int], begins: Callable[[Order, list[int]], None] = lambda *_: None
    ) -> None:
        self._mails, self._begins = mails, begins
        super().__init__()

    @command
    def execute(self, order: Order) -> int:
        """Perform the steps of an order, and return the new reserve."""
        timers = list[int]()
        self._begins(order, timers)
        for step, name in order.steps:
            match step:
                case "pay":
                    account = self.accounts.setdefault(name, Account(0))
                    account.cents += order.number
                    account.last_order = order.number
                    self.reserve -= order.number
                case "close":
                    self.reserve += self.accounts.pop(name, Account(0)).cents
                case "clear":
                    self.reserve = 0
                    self.accounts.clear()
                case "mail" | "mail later":
                    self._mails.put.direct(order.number, delay_s=0 if step == "mail" else order.delay_s)
                case "emit":
                    self.orders.emit(order.number)
                case "set timer":
                    timers.append(Context(self).after(order.delay_s, self.execute, order.of_timer))
                case "cancel":
                    Context(self).cancel(order.cancels)
                case "raise":
                    # Iterating over the table merges the command's changed keys with the stored ones. Doing that before
                    # the error tests that the merge changes only a copy.
                    list(self.accounts)
                    raise ValueError(order.number)
                case "spoil":
                    self.accounts[name] = Account(cast(int, name))
                    break
        return self.reserve

    @query
    def total(self) -> int:
        """Return the sum of the reserve and all accounts, which must be 0.

        This also empties the accounts that it reads, to check that a query changes only its own copies.
        """
        total = self.reserve
        for name in self.accounts:
            total += self.accounts[name].cents
            self.accounts[name].cents = 0
        return total

    @query
    def close_all(self) -> None:
        """Try to change the state in a query, which must be refused."""
        self.accounts.clear()


class _State(NamedTuple):
    """The state of a replica as plain values, for the comparison with the model.

    events: the latest events.
    timers: the IDs of the pending timers that execute an order.
    """

    accounts: dict[str, Account]
    reserve: int
    jobs: tuple[int, ...]
    events: tuple[int, ...]
    timers: frozenset[int]

    def after(self, order: Order, timers: Sequence[int]) -> _State:
        """Return the expected state after a command has carried out this `Order` successfully.

        timers: the IDs of the timers that the command has set.
        """
        accounts, reserve, jobs, events, pending = dict(self.accounts), *self[1:]
        for step, name in order.steps:
            if step == "pay":
                accounts[name] = Account(accounts.get(name, Account(0)).cents + order.number, order.number)
                reserve -= order.number
            elif step == "close" and name in accounts:
                reserve += accounts.pop(name).cents
            elif step == "clear":
                accounts, reserve = {}, 0
            elif step in ("mail", "mail later"):
                jobs += (order.number,)
            elif step == "emit":
                events = (*events, order.number)[-HISTORY:]
            elif step == "cancel":
                pending -= {order.cancels}
        return _State(accounts, reserve, jobs, events, pending.union(timers))


class _Model:
    """The expected state of `Bank` after each command in the log, whether it has succeeded or not.

    reserves: the reserve after each order, by its number.
    timers: the number of the order of each timer that a successful command has set.
    """

    def __init__(self) -> None:
        self.states = [_State({}, 0, (), (), frozenset())]
        self.reserves: dict[int, int] = {}
        self.timers: dict[int, int] = {}

    def add(self, order: Order, timers: Sequence[int]) -> None:
        state = self.states[-1]
        if order.number < 0:
            due = [id for id in state.timers if self.timers[id] == order.number]
            assert due, f"only a pending timer runs: {order}"
            state = state._replace(timers=state.timers - {min(due)})
        else:
            assert order.number not in self.reserves, f"a call is executed once: {order}"
        if not order.fails:
            state = state.after(order, timers)
            self.timers |= dict.fromkeys(timers, -order.number)
        self.states.append(state)
        self.reserves[order.number] = state.reserve


class Progress(Replicated):
    """Counts the executed orders. It is not transactional, so an order that fails counts too."""

    orders: int


class _Machine(Objects):
    """The replicated objects of one node.

    check: called after each command and each restore.
    executed: the `Order` that the current entry has executed, with the IDs of its timers, or None if there is none.
    """

    def __init__(self, check: Callable[[_Machine], None]) -> None:
        self._check = check
        self.executed: tuple[Order, list[int]] | None = None
        self.mails, self.progress = Queue(int, "mails"), Progress()
        self.bank = Bank(self.mails, self._begins)
        super().__init__([self.bank, self.mails, self.progress])

    def _begins(self, order: Order, timers: list[int]) -> None:
        self.executed = order, timers
        self.progress.orders += 1

    def start_command(self, command: Any) -> Any:
        spend_command_time()
        try:
            return super().start_command(command)
        finally:
            self._check(self)
            self.executed = None

    def restore(self, parts: Iterator[bytes]) -> None:
        super().restore(parts)
        self._check(self)

    def state(self) -> _State:
        """Return the current state as plain values. Raises AssertionError if the queue is inconsistent."""
        queue, calls = self.mails.machine, self.timers.calls
        assert sorted(queue.jobs) == list(range(1, queue.last + 1)), (
            "only the jobs that exist have used an ID"
        )
        timers = frozenset(id for id, call in calls.items() if name_of_call(call) == EXECUTE)
        assert len(calls) - len(timers) == len(queue.jobs) - len(queue.ready), (
            "each delayed job has one timer"
        )
        reading = LocalTransaction(as_owner(self.bank), writes=False)
        return _State(
            reading.run(lambda: dict(self.bank.accounts.items())),
            reading.run(lambda: self.bank.reserve),
            tuple(msgspec.msgpack.decode(queue.jobs[id].value) for id in sorted(queue.jobs)),
            tuple(Bank.orders.events(self.bank)[-HISTORY:]),
            timers,
        )


class AccountsWorkload(CallersWorkload[_Machine]):
    """Clients that together send about `rate_per_s` commands and queries per second."""

    patience_s: float = TIMEOUT_S + 2 * DELAY_MAX_S
    poll_s = 0.1

    def __init__(self, world: World, *, clients: int = 4, rate_per_s: float = 5.0) -> None:
        self._model, self._last_number = _Model(), 0
        super().__init__(world, clients, rate_per_s)
        world.settings = replace(world.settings, execute_on="all")

    def machine(self) -> _Machine:
        return _Machine(self.world.abort_on_error(self._check_replica))

    def _check_replica(self, machine: _Machine) -> None:
        if self.world.loop.is_closed():
            return  # The run is over. This replica belongs to a restored cluster, which has another history.
        model, count = self._model, machine.progress.orders
        if machine.executed is not None and count == len(model.states):
            model.add(*machine.executed)
            self.counts["timer"] += machine.executed[0].number < 0
        for name, found, expected in zip(_State._fields, machine.state(), model.states[count], strict=True):
            assert found == expected, (
                f"a replica has the {name} of the commands that have succeeded: {found} instead of {expected}, "
                f"after {count} orders"
            )

    # -- clients

    def _new_handle(self) -> _Machine:
        return _Machine(lambda _: None)

    def _turn(self, rng: random.Random, handle: _Machine) -> Turn:
        call = self._ask if rng.random() < 0.2 else partial(self._send, self._order(rng))
        return partial(self._call, call, handle.bank)

    def _order(self, rng: random.Random) -> Order:
        self._last_number += 1
        cancels = pick(rng, [0, *sorted(self._model.states[-1].timers)])
        later = tuple(each for each in _steps(rng) if each[0] != "set timer")
        return Order(self._last_number, _steps(rng), later, DELAY_MAX_S * (0.01 + rng.random() ** 2), cancels)

    async def _call(self, call: Callable[[Bank], Awaitable[str]], bank: Bank) -> None:
        await self._count_outcome(call(bank))

    async def _send(self, order: Order, bank: Bank) -> str:
        try:
            reserve = await bank.execute.using(timeout_s=TIMEOUT_S)(order)
        except (ValueError, InvalidRequest) as error:
            if not order.fails:
                raise AssertionError(f"a correct command succeeds: {order} raised {error!r}") from error
            return "undone"
        assert not order.fails, f"a command that fails raises its error: {order}"
        assert reserve == self._model.reserves[order.number], f"a command returns its result: {order}"
        return "ok"

    async def _ask(self, bank: Bank) -> str:
        total = await bank.total.using(timeout_s=TIMEOUT_S)()
        assert total == 0, f"a query sees no part of a command: the total is {total}"
        try:
            await bank.close_all.using(timeout_s=TIMEOUT_S)()
        except ConfigurationError:
            return "read"
        raise AssertionError("a query that assigns is refused")

    # -- after the faults

    def farewell(self, id: NodeId) -> Any:
        self._last_number += 1
        return Bank.execute.messages[EXECUTE](Order(self._last_number, (("pay", NAMES[0]),)))

    def check(self, log: Sequence[Entry[Any]], hosts: Sequence[Host]) -> None:
        for host in hosts:
            machine, restored = cast(_Machine, host.machine), self.machine()
            assert machine.progress.orders == len(self._model.states) - 1, (
                f"each order is executed: node {host.id}"
            )
            self._check_replica(machine)
            restored.restore(machine.snapshot())
            assert machine.checksums() == restored.checksums(), (
                f"updated checksums equal those of all rows: node {host.id}"
            )


def _steps(rng: random.Random) -> tuple[tuple[Step, str], ...]:
    """Choose up to six random changes for an order. In two of five cases, insert a failing step among them."""
    steps: list[Step] = [
        "clear" if rng.random() < 0.02 else pick(rng, CHANGES) for _ in range(1 + int(rng.random() * 6))
    ]
    if rng.random() < 0.4:
        steps.insert(int(rng.random() * (len(steps) + 1)), pick(rng, FAILURES))
    return tuple((step, pick(rng, NAMES)) for step in steps)
