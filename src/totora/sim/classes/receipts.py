"""A simulated workload for commands that only the leader executes: a ledger whose receipts are random, and name the previous one.

No model can predict such a state. But each execution of a command gives another receipt, so one that a replica has, or that a
caller sees, shows whether exactly that execution was committed, and on which state it ran.
"""

import asyncio
import random
import secrets
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, cast
from uuid import UUID, uuid4

import msgspec

from ...class_names import encoded_as
from ...classes.declaring.context import Context
from ...classes.declaring.metadata import as_owner
from ...classes.declaring.tables.table import Table
from ...classes.declaring.transactional import Transactional
from ...classes.objects import Objects
from ...classes.store.effects import Effects
from ...classes.transactions.local import LocalTransaction
from ...classes.transactions.running import require_moment
from ...errors import CommandInterrupted, NotAppended, RaftError
from ...objects.events import Events
from ...objects.queues import Queue
from ...raft.session.requests import Stale
from ...state.machine.steps import STEP_ITEMS, Steps, Unfinished, advance
from ...state.methods.method import command, query
from ...types import Entry, LogIndex, NodeId, Term
from ..env.clock import MS, S
from ..env.gate import spend_command_time
from ..env.sampling import pick
from ..world import Host, World
from .callers import CallersWorkload, Turn, check_equal_replicas

NAME: Final = "Till"
HISTORY: Final = 8
DELAY_MAX_S: Final = 4.0
TIMEOUTS_S: Final = (0.3, 2.0, 5.0, 5.0)

FAILING_TIMERS: Final = 10
"""The timer of an order fails if its number is a multiple of this."""

DURATIONS_NS: Final = (*[0] * 40, *[10 * MS] * 6, 200 * MS, 200 * MS, 1 * S, 3_600 * S)
"""The possible durations of a query or a group of commands. The longest stands for code that never ends."""

COPIES: Final = (*[0] * 20, 3, 3, 40, 40, 40, 1_200)
"""The numbers of extra rows that a command may write.

The effects of these rows need several chunks, and those of the largest number are applied in several steps.
"""


class Order(msgspec.Struct, frozen=True, array_like=True):
    """The argument of a command of `Till`, which says what the command does.

    number: identifies a call and its retries. The order for its timer has the same number with a minus sign.
    delay_s: the delay of the command's timer and of its job. With 0, it sets no timer.
    cancels: the ID of a timer that the command cancels.
    """

    number: int
    copies: int = 0
    delay_s: float = 0.0
    cancels: int = 0
    fails: bool = False


class Receipt(msgspec.Struct, frozen=True, array_like=True):
    """The record of one execution of a command of `Till`.

    position: the number of this receipt, counted from 1.
    job, timer: the IDs of the job and the timer that the command has created, or 0 if there is none.
    """

    position: int
    id: UUID
    previous: UUID | None
    order: Order
    code: str
    at_s: float
    job: int
    timer: int
    has_cancelled: bool


@encoded_as("totora.sim.workloads.receipts:Declined")
class Declined(Exception):
    """The error of an order that is meant to fail.

    Its message has the position and the ID of the latest receipt, so it reveals what the command has read.
    """


class Till(Transactional):
    """A ledger that issues a random receipt for each order. This is the first release of the simulated program.

    copies: extra rows that one command writes together. Each holds the position of that command's receipt.
    """

    __totora_like_user__ = True

    receipts: Table[int, Receipt]
    copies: Table[int, int]
    issued = Events(UUID, history=HISTORY)

    def __init__(self, mails: Queue[str]) -> None:
        self._mails = mails
        super().__init__(NAME)

    def _code(self) -> str:
        return secrets.token_hex(4)

    def _last(self) -> Receipt | None:
        return self.receipts.get(len(self.receipts))

    @command
    def pay(self, order: Order) -> Receipt:
        spend_command_time()
        context, last, id = Context(self), self._last(), uuid4()
        later = Order(-order.number, fails=order.number % FAILING_TIMERS == 0)
        receipt = self.receipts[len(self.receipts) + 1] = Receipt(
            len(self.receipts) + 1,
            id,
            None if last is None else last.id,
            order,
            self._code(),
            time.time(),
            self._mails.put.direct(str(id), delay_s=order.delay_s) if random.random() < 0.5 else 0,
            context.after(order.delay_s, self.pay, later) if order.delay_s else 0,
            context.cancel(order.cancels),
        )
        self.issued.emit(id)
        if order.copies:
            self.copies.clear()
            self.copies.update(dict.fromkeys(range(order.copies), receipt.position))
        if order.fails:
            raise Declined(f"{receipt.position - 1} {receipt.previous}")
        return receipt

    @query
    def latest(self) -> Receipt | None:
        positions = Counter(self.copies.values())
        assert len(positions) <= 1, "a query sees no part of a command"
        for position, count in positions.items():
            assert self.receipts[position].order.copies == count, "a query sees no part of a command"
        return self._last()


class EditedTill(Till):
    """The second release of `Till`. It makes other codes for its receipts, without declaring a new version."""

    __totora_like_user__ = True

    def _code(self) -> str:
        return f"edited {random.randrange(1_000)}"


class _Machine(Objects):
    """The objects of one node. check: is called after each command with effects, and each restore."""

    def __init__(self, release: type[Till], check: Callable[[_Machine], None]) -> None:
        self._check = check
        self.mails = Queue(str, "mails")
        self.till = release(self.mails)
        super().__init__([self.till, self.mails])

    def around_effects(self, start: Callable[[Effects], object], effects: Effects) -> object:
        return advance(self._checked(start, effects))

    def _checked(self, start: Callable[[Effects], object], effects: Effects) -> Steps[object]:
        try:
            outcome = start(effects)
        except Unfinished as unfinished:
            yield STEP_ITEMS
            outcome = yield from unfinished.steps
        self._check(self)
        return outcome

    def restore(self, parts: Iterator[bytes]) -> None:
        super().restore(parts)
        self._check(self)

    def read(self, function: Callable[[], Any]) -> Any:
        return LocalTransaction(as_owner(self.till), writes=False).run(function)

    def job(self, id: int) -> str | None:
        job = self.mails.machine.jobs.get(id)
        return None if job is None else job.value.decode()


class _Book:
    """The receipts in the order in which the first replica has applied them. Its methods raise AssertionError.

    _entries: the last index and the term of the batch of each receipt.
    timers: the number of the order of each pending timer.
    """

    def __init__(self, is_committed: Callable[[LogIndex, Term], bool]) -> None:
        self._is_committed = is_committed
        self.receipts: list[Receipt] = []
        self._entries: list[tuple[LogIndex, Term]] = []
        self.numbers: set[int] = set()
        self.timers: dict[int, int] = {}

    def _id_at(self, position: int) -> UUID | None:
        return self.receipts[position - 1].id if position else None

    def applied(self, receipt: Receipt) -> None:
        """Check the latest receipt of a replica against the known ones, and record it if it is new."""
        if receipt.position == len(self.receipts) + 1:
            self._add(receipt)
        assert self.receipts[receipt.position - 1 : receipt.position] == [receipt], (
            f"a command runs on the effects of all earlier ones: a replica has {receipt}"
        )

    def _add(self, receipt: Receipt) -> None:
        order, batch = receipt.order, require_moment("a receipt").batch
        assert receipt.previous == self._id_at(receipt.position - 1), (
            f"a command runs on the effects of all earlier ones: {receipt} follows another one"
        )
        assert not order.fails, f"a failed command has no effect: {order}"
        assert order.number not in self.numbers, f"a call takes effect once: {order}"
        if order.number < 0:
            due = [id for id, number in self.timers.items() if number == order.number]
            assert due, f"only a pending timer runs: {order}"
            del self.timers[due[0]]
        if receipt.has_cancelled:
            assert self.timers.pop(order.cancels, 0), f"only a pending timer can be cancelled: {receipt}"
        if receipt.timer:
            assert receipt.timer not in self.timers, f"each timer has its own ID: {receipt}"
            self.timers[receipt.timer] = -order.number
        self.numbers.add(order.number)
        self.receipts.append(receipt)
        self._entries.append((batch.last_index, batch.term))

    def seen(self, position: int, id: str) -> None:
        """Check that a receipt which a caller has seen is committed. The position 0 stands for the empty ledger."""
        is_known = position <= len(self.receipts) and str(self._id_at(position)) == id
        is_committed = is_known and (not position or self._is_committed(*self._entries[position - 1]))
        assert is_committed, f"a caller sees only what is committed: receipt {position}, {id}"


class ReceiptsWorkload(CallersWorkload[_Machine]):
    """Clients that together send about `rate_per_s` groups of calls per second. Each start of a node chooses its release."""

    patience_s: float = max(TIMEOUTS_S) + 2 * DELAY_MAX_S

    def __init__(self, world: World, *, clients: int = 6, rate_per_s: float = 5.0) -> None:
        self._rng = world.fork()
        self._book = _Book(lambda index, term: world.is_committed is None or world.is_committed(index, term))
        self._keyed: list[Order] = []
        self._outcomes: dict[int, Receipt | str] = {}
        self._not_appended: set[int] = set()
        self._jobs: dict[int, str] = {}
        self._acknowledged = self._last_number = 0
        super().__init__(world, clients, rate_per_s)
        self._slow_down_calls(self._rng, DURATIONS_NS)

    def machine(self) -> _Machine:
        return _Machine(pick(self._rng, (Till, EditedTill)), self.world.abort_on_error(self._check_replica))

    def _check_replica(self, machine: _Machine) -> None:
        last: Receipt | None = machine.read(machine.till._last)
        # After the run, replicas belong to restored clusters, which have another history.
        if last is None or self.world.loop.is_closed():
            return
        self._book.applied(last)
        latest = self._book.receipts[max(0, last.position - HISTORY) : last.position]
        assert Till.issued.events(machine.till)[-HISTORY:] == [each.id for each in latest], (
            f"a command runs on the effects of all earlier ones: other events at receipt {last.position}"
        )
        assert not last.job or machine.job(last.job) == str(last.id), f"each job has its own ID: {last}"

    # -- clients

    def _new_handle(self) -> _Machine:
        return _Machine(Till, lambda _: None)

    def _turn(self, rng: random.Random, handle: _Machine) -> Turn:
        return partial(self._send_group, rng, handle)

    async def _send_group(self, rng: random.Random, handle: _Machine) -> None:
        """Send up to four random calls in one iteration of the event loop, so that their commands share a proposal."""
        kinds = (*[self._pay] * 5, self._pay_with_key, self._pay_with_key, self._ask, self._put, self._take)
        timeout_s = pick(rng, TIMEOUTS_S)
        calls = [pick(rng, kinds)(rng, handle, timeout_s) for _ in range(pick(rng, (1, 1, 1, 2, 4)))]
        await asyncio.gather(*map(self._count_outcome, calls))

    def _next_number(self) -> int:
        self._last_number += 1
        return self._last_number

    def _order(self, rng: random.Random) -> Order:
        delay_s = DELAY_MAX_S * (0.001 + rng.random() ** 3) if rng.random() < 0.3 else 0.0
        cancels = pick(rng, [0, *sorted(self._book.timers)[-2:]]) if rng.random() < 0.2 else 0
        return Order(self._next_number(), pick(rng, COPIES), delay_s, cancels, rng.random() < 0.15)

    async def _pay(self, rng: random.Random, handle: _Machine, timeout_s: float) -> str:
        order, before = self._order(rng), self._acknowledged
        try:
            return await self._check_call(order, handle.till.pay.using(timeout_s=timeout_s)(order), before)
        except (NotAppended, CommandInterrupted) as error:
            self._not_appended.add(order.number)
            return type(error).__name__

    async def _pay_with_key(self, rng: random.Random, handle: _Machine, timeout_s: float) -> str:
        if not self._keyed or rng.random() < 0.4:
            self._keyed.append(self._order(rng))
        order = pick(rng, self._keyed[-3:])
        pay = handle.till.pay.using(timeout_s=timeout_s, key=str(order.number))
        return await self._check_call(order, pay(order), 0)

    async def _check_call(self, order: Order, call: Awaitable[Receipt], before: int) -> str:
        """Await a call of `pay`, check its outcome, and return the name under which it is counted.

        before: the position of a receipt that the call must see.
        """
        outcome: Receipt | str
        try:
            outcome = await call
            assert outcome.order == order, f"a command returns its result: {order} gave {outcome}"
            position, id = outcome.position, str(outcome.id)
        except Declined as error:
            outcome = str(error)
            position, id = int(outcome.split()[0]), outcome.split()[1]
        self._saw(position, id, before)
        first = self._outcomes.setdefault(order.number, outcome)
        assert outcome == first, f"a key gives the first outcome: {outcome} after {first}"
        return "undone" if isinstance(outcome, str) else "ok"

    def _saw(self, position: int, id: str, before: int) -> None:
        self._book.seen(position, id)
        assert position >= before, f"a call sees all acknowledged receipts: {position} instead of {before}"
        self._acknowledged = max(self._acknowledged, position)

    async def _ask(self, rng: random.Random, handle: _Machine, timeout_s: float) -> str:
        read, before = (Stale(60), 0) if rng.random() < 0.5 else (None, self._acknowledged)
        last = await handle.till.latest.using(timeout_s=timeout_s, read=read)()
        self._saw(0 if last is None else last.position, str(last and last.id), before)
        return "read"

    async def _put(self, rng: random.Random, handle: _Machine, timeout_s: float) -> str:
        """Put a job into the queue, and check that its ID is unique.

        Every node executes this call, unlike `pay`, so the leader must allow for the ID that it uses up.
        """
        text = f"mail {self._next_number()}"
        put = handle.mails.put.using(timeout_s=timeout_s, key=text if rng.random() < 0.3 else None)
        id = await put(text, delay_s=pick(rng, (0, 0, 0.5)))
        assert self._jobs.setdefault(id, text) == text, f"each job has its own ID: {text} got {id}"
        return "put"

    async def _take(self, rng: random.Random, handle: _Machine, timeout_s: float) -> str:
        """Take a job, and give it back with a delay.

        These calls overtake waiting commands, and set their own timers.
        """
        try:
            if (task := await handle.mails.try_take.using(timeout_s=timeout_s)()) is not None:
                await task.give_back(delay_s=rng.random())
        except RaftError as error:
            return type(error).__name__
        return "taken"

    # -- after the faults

    def farewell(self, id: NodeId) -> Any:
        return Till.pay.messages[f"{NAME}.pay"](Order(self._next_number()))

    def check(self, log: Sequence[Entry[Any]], hosts: Sequence[Host]) -> None:
        book = self._book
        assert not (both := sorted(book.numbers & self._not_appended)), (
            f"a refused call has no effect: {both}"
        )
        self.counts["timer"] = sum(number < 0 for number in book.numbers)
        self.counts["edited"] = sum(each.code.startswith("edited") for each in book.receipts)
        jobs = [*self._jobs.items(), *((each.job, str(each.id)) for each in book.receipts if each.job)]
        for host in hosts:
            self._check_final(cast(_Machine, host.machine), jobs)
        check_equal_replicas(hosts)

    def _check_final(self, machine: _Machine, jobs: Sequence[tuple[int, str]]) -> None:
        receipts = machine.read(lambda: list(machine.till.receipts.values()))
        assert receipts == self._book.receipts, "every acknowledged result is in the state"
        assert all(machine.job(id) == text for id, text in jobs), "each job has its own ID"
        timers = self._book.timers.items()
        lost = [id for id, number in timers if number % FAILING_TIMERS and id not in machine.timers.calls]
        interrupted = sum(event == "command_interrupted" for _, _, event, _ in self.world.log)
        assert len(lost) <= interrupted, f"a timer runs unless it is cancelled or its time is over: {lost}"
