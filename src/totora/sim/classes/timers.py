"""A simulated workload for the time, IDs, timers, events and idempotency keys of commands.

Each command of the replicated object reports what it did. These actions have numbers, so the first replica that
executes a command adds it to one sequence. Other replicas, the outcomes of calls, and the events must match it.
"""

import asyncio
import dataclasses
import random
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, Literal, NamedTuple
from uuid import UUID

import msgspec
from msgspec.structs import replace

from ...classes.declaring.context import Context
from ...classes.declaring.replicated import Replicated
from ...classes.objects import Objects
from ...errors import Compacted, KeyReused, NodeStopped, NotAppended, OutcomeUnknown, Overloaded
from ...facade.client import Client
from ...objects.events import Events
from ...state.methods.method import command, query
from ...trace.history.operations import Operation
from ...types import Entry, NodeId
from ..checks.clocks import HostClocks
from ..env.clock import CLOCK_ERROR, S
from ..env.gate import Gate
from ..env.sampling import pick
from ..workloads.load import Load, run_inside
from ..world import Host, World
from .dictionary import SlowObjects

HISTORY: Final = 24
"""The number of events that are kept. Listeners often fall further behind."""

LISTENERS: Final = 3
DELAY_MAX_S: Final = 15.0

LATE_S: Final = 10.0
"""The maximum time in seconds by which timers and listeners are late after the faults, while the leader stays."""

STAY_S: Final = 6.0
"""The maximum time in seconds that a listener stays at one node."""

POLL_S: Final = 0.1

NOTICED_S: Final = 1.2
"""The maximum time in seconds until a leader notices that a correction of its time has made a timer due."""

TIMEOUTS_S: Final = (0.3, 2.0, 5.0, 5.0, 10.0)

BUSY_AFTER_S: Final = 14.0
"""The load continues for this time after the faults, when no election interrupts it."""

BUSY: Final = 0.4
DRIFTING: Final = 0.4
"""The share of the runs in which monotonic clocks are wrong by up to 10 %.

`BUSY` is the share in which the leader is busy for a long time.
"""


CHAIN_LINKS: Final = 20
"""The length of a chain of timers in which each sets the next one for a time in the past.

Such a chain runs without a pause, so an endless one would make runs slow.
"""

OVERTAKEN_MAX: Final = 2
"""How many timers of a chain may run ahead of an unrelated timer that is due.

Each timer of the chain sets the next one for a time in the past, which could starve other timers. Only those that were
set before the unrelated timer became due may run first.
"""


class Request(msgspec.Struct, frozen=True, array_like=True):
    """The argument of a command of `Agenda`, which says what the command does.

    name: identifies a call and its retries, or a timer.
    variant: differs between calls that reuse an idempotency key with other arguments.
    delays_s: the command sets a timer for each of these delays. A negative one gives a time in the past.
    cancels: the ID of a timer to cancel, or 0 for none.
    fails: whether the command and its timers raise an error at their end.
    is_chained: whether its timers set further ones.
    """

    name: str
    variant: int = 0
    delays_s: tuple[float, ...] = ()
    cancels: int = 0
    fails: bool = False
    is_chained: bool = False


class Action(msgspec.Struct, frozen=True, array_like=True):
    """A record of what a command of `Agenda` did. The command returns it, and emits it as an event.

    number: counts all actions from 0.
    timers: the IDs of the timers that it set.
    has_cancelled: the result of `Context.cancel`.
    """

    number: int
    by: Literal["call", "timer"]
    request: Request
    time: datetime
    id: UUID
    timers: tuple[int, ...]
    has_cancelled: bool


class Agenda(Replicated):
    """An object that uses everything in `Context`.

    report: receives each action, and the position of its event. spend: lets a command take simulated time.
    """

    count: int
    actions = Events(Action, history=HISTORY)

    def __init__(
        self,
        report: Callable[[tuple[Action, int]], None] = lambda _: None,
        spend: Callable[[], None] = lambda: None,
    ) -> None:
        self._report, self._spend = report, spend
        super().__init__()

    @command
    def call(self, request: Request) -> Action:
        return self._perform("call", request)

    @command
    def ring(self, request: Request) -> Action:
        return self._perform("timer", request)

    @command
    def work(self) -> None:
        self._spend()

    @query
    def latest(self) -> tuple[int, int]:
        """Return the number of executed commands, and the position of the event that the last one has emitted."""
        return self.count, self.actions.position

    def _perform(self, by: Literal["call", "timer"], request: Request) -> Action:
        ctx, timers = Context(self), list[int]()
        further_s = (ctx.random.random(),) if request.is_chained else ()
        for index, delay_s in enumerate(request.delays_s):
            later = Request(_timer_name(request, index), delays_s=further_s, fails=request.fails)
            if delay_s < 0:
                timers.append(ctx.at(ctx.now + timedelta(seconds=delay_s), self.ring, later))
            else:
                timers.append(ctx.after(delay_s, self.ring, later))
        action = Action(
            self.count, by, request, ctx.now, ctx.uuid(), tuple(timers), ctx.cancel(request.cancels)
        )
        self.count += 1
        self._report((action, self.actions.emit(action)))
        if request.fails:
            raise ValueError(str(action.id))
        return action


class Race(Replicated):
    """Timers that compete with a chain of timers for past times.

    overtaken: for each pending timer, the number of timers of its chain that have run since it became due.
    report: receives this number whenever one of the timers runs.
    """

    overtaken: dict[int, int]
    count: int

    def __init__(self, report: Callable[[int], None] = lambda _: None) -> None:
        self._report = report
        super().__init__()

    @command
    def begin(self) -> int:
        """Set a timer, and start a chain of overdue timers that must not starve it.

        Returns the number that identifies both.
        """
        ctx = Context(self)
        self.count += 1
        self.overtaken[self.count] = 0
        due = ctx.now + timedelta(milliseconds=2)
        ctx.at(due, self.finish, self.count)
        ctx.after(0, self.chase, self.count, due, CHAIN_LINKS)
        return self.count

    @command
    def chase(self, number: int, due: datetime, links: int) -> None:
        ctx = Context(self)
        self._report(self.overtaken.get(number, 0))
        if number in self.overtaken and links:
            self.overtaken[number] += ctx.now > due
            ctx.at(due - timedelta(hours=1), self.chase, number, due, links - 1)

    @command
    def finish(self, number: int) -> None:
        self._report(self.overtaken.pop(number))

    @query
    def is_finished(self, number: int) -> bool:
        return number not in self.overtaken


def _timer_name(request: Request, index: int) -> str:
    return f"{request.name}/{index}"


class _Timer(NamedTuple):
    """A pending timer in the model.

    set_ns: the simulated time at which it was set.
    number: the number of the action that set it.
    """

    id: int
    due: datetime
    delay_s: float
    set_ns: int
    number: int


class _Model:
    """The actions so far, with the timers that they have left. Each new action is checked against them."""

    def __init__(self) -> None:
        self.events: list[tuple[Action, int]] = []
        self.by_name: dict[str, Action] = {}
        self.pending: dict[str, _Timer] = {}
        self.timer_names: dict[int, str] = {}
        self._ids: set[UUID] = set()

    def add(self, action: Action, position: int, now_ns: int) -> None:
        if self.events:
            before, before_position = self.events[-1]
            assert action.time >= before.time, f"the time never decreases: {action} after {before}"
            assert position == before_position + 1, f"each event has the next position: {action}"
        assert action.id not in self._ids, f"no ID repeats: {action}"
        self._ids.add(action.id)
        request = action.request
        assert request.name not in self.by_name, f"a {action.by} takes effect once: {action}"
        if action.by == "timer":
            timer = self.pending.pop(request.name, None)
            assert timer is not None, f"a cancelled timer never runs: {action}"
            assert action.time >= timer.due, f"no timer runs early: {action} for {timer}"
            # Allow for a microsecond of rounding, because the node's own times have nanoseconds.
            earlier = [
                each for each in self.pending.values() if each.due < timer.due - timedelta(microseconds=1)
            ]
            assert not earlier, f"timers run in the order of their times: {timer} before {earlier[0]}"
        for index, (id, delay_s) in enumerate(zip(action.timers, request.delays_s, strict=True)):
            assert id not in self.timer_names, f"no ID of a timer repeats: {action}"
            name = self.timer_names[id] = _timer_name(request, index)
            due = action.time + timedelta(microseconds=round(max(0, delay_s) * 1e6))
            self.pending[name] = _Timer(id, due, delay_s, now_ns, action.number)
        was_pending = self.pending.pop(self.timer_names.get(request.cancels, ""), None) is not None
        assert action.has_cancelled == was_pending, f"cancel tells whether the timer was pending: {action}"
        self.events.append((action, position))
        self.by_name[request.name] = action


def _check_timeout(error: Exception, took_s: float, timeout_s: float, host: Host | None) -> None:
    """Raise AssertionError if a call has failed before its timeout, although its node serves and is not overloaded."""
    assert took_s * CLOCK_ERROR >= timeout_s or isinstance(error, Overloaded) or _has_ceased(host), (
        f"a call ends without an outcome only at its timeout: {error!r} after {took_s:.3f} of {timeout_s} s"
    )


def _has_ceased(host: Host | None) -> bool:
    """Whether the node of a call has stopped or is quarantined. Then its calls end at once."""
    if host is None:
        return False
    if not host.up or host.gate is not Gate.inside():
        return True
    applier = host.running._applier
    return applier is not None and applier.gate.refusal is not None


class _Listener:
    """A reader of the events that moves between nodes.

    count, position: the number of actions that it has passed, and the position of the last one.
    turn: counts its moves to another node, so that a reader that a paused node resumes can be recognized as outdated.
    """

    count = position = turn = 0


class TimersWorkload:
    """Clients that together send about `rate_per_s` calls per second, and listeners."""

    patience_s: float = 2 * LATE_S + DELAY_MAX_S / 2
    """The time in seconds after which all calls have ended, and most timers are overdue."""

    history: Sequence[Operation] = ()

    def __init__(self, world: World, *, clients: int = 5, rate_per_s: float = 5.0) -> None:
        self.world = world
        self.counts: Counter[str] = Counter()
        self._clients = clients
        self._pause_s = clients / rate_per_s
        self._model = _Model()
        self._clocks = HostClocks(world)
        self._keyed: list[Request] = []
        self._handles: dict[Gate, Agenda] = {}
        self._sent_ns: dict[str, int] = {}
        self._race_timers = self._calls = self._until_ns = self._end_ns = 0
        self._listeners = [_Listener() for _ in range(LISTENERS)]
        self._load = Load(world, self._work)
        rng = world.fork()
        self._is_busy = rng.random() < BUSY
        # Make the default timeout shorter than the leader's backlog, to check that the calls' own timeouts apply
        # instead.
        if self._is_busy:
            world.settings = dataclasses.replace(world.settings, request_timeout_s=0.5)
        if rng.random() < DRIFTING:
            for host in world.hosts.values():
                host.drift_ppm, host.is_wall_exact = pick(rng, (100_000, 100_000, 0, -100_000)), True
        self.entry_type: Any = self.machine().signature.command

    def machine(self) -> Objects:
        agenda = Agenda(self.world.abort_on_error(self._executed), self._load.spend)
        return SlowObjects([agenda, Race(self.world.abort_on_error(self._raced))])

    def _raced(self, overtaken: int) -> None:
        self._race_timers += 1
        assert overtaken <= OVERTAKEN_MAX, f"no timer starves another: it was overtaken {overtaken} times"

    def _executed(self, event: tuple[Action, int]) -> None:
        if self.world.loop.is_closed():
            return  # The run is over. This replica belongs to a restored cluster, which has another history.
        action, position = event
        if action.number < len(self._model.events):
            first = self._model.events[action.number]
            assert event == first, f"all replicas do the same: {event} and {first}"
        else:
            self._model.add(action, position, self.world.loop.now_ns)
            self._clocks.check(action.time, self._sent_ns.get(action.request.name))
            self.counts["timer"] += action.by == "timer"

    # -- clients

    def begin(self, seconds: float) -> None:
        """Let the clients send calls for this many seconds. Listeners continue after the last fault."""
        self._until_ns = self.world.loop.now_ns + round(seconds * S)
        self._end_ns = self._until_ns + round(self.patience_s * S)
        clients = [self._client(self.world.fork()) for _ in range(self._clients - 1)]
        clients += (
            self._client_process(self.world.fork()),
            self._watch_lateness(seconds + self._is_busy * BUSY_AFTER_S),
        )
        if self._is_busy:
            self.counts["busy"] += 1
            clients.append(self._load.run(seconds + BUSY_AFTER_S))
        listeners = [self._move(listener, self.world.fork()) for listener in self._listeners]
        self._tasks = [self.world.task(one) for one in (*clients, *listeners, self._watch())]

    def _enter(
        self, host: Host, what: Callable[[Agenda], Coroutine[Any, Any, None]]
    ) -> list[asyncio.Task[None]]:
        """Run a coroutine inside the node's process. The returned list gets the coroutine's task when it starts."""
        agenda, begun = self._handle(host), list[asyncio.Task[None]]()
        host.gate.enter(lambda: begun.append(self.world.task(what(agenda))))
        return begun

    def _handle(self, host: Host) -> Agenda:
        if host.gate not in self._handles:
            self._handles[host.gate] = Agenda()
            Objects([self._handles[host.gate]]).bind(host.running)
        return self._handles[host.gate]

    async def _work(self, host: Host) -> None:
        with suppress(NotAppended, OutcomeUnknown, NodeStopped):
            await self._handle(host).work.using(timeout_s=max(TIMEOUTS_S))()

    async def _client(self, rng: random.Random) -> None:
        """Send one call after the other, each through any node."""
        while True:
            await self.world.sleep(5 * self._pause_s * rng.random() ** 4)
            if self.world.loop.now_ns >= self._until_ns:
                return
            if (host := self.world.any_member(rng)) is not None:
                call = partial(
                    self._call, self._handle(host), *self._request(rng), pick(rng, TIMEOUTS_S), host
                )
                await run_inside(host, call, POLL_S)

    async def _client_process(self, rng: random.Random) -> None:
        """Send one call after the other from a process that is no member."""
        agenda, race, ports = Agenda(), Race(), self.world.client_ports(rng)
        async with Client(self.world.addresses, objects=[agenda, race], ports=lambda: ports):
            while self.world.loop.now_ns < self._until_ns:
                if rng.random() < 0.1:
                    with suppress(NotAppended, OutcomeUnknown):
                        await race.begin.using(timeout_s=min(TIMEOUTS_S))()
                await self._call(agenda, *self._request(rng), pick(rng, TIMEOUTS_S), None)
                await self.world.sleep(5 * self._pause_s * rng.random() ** 4)

    def _request(self, rng: random.Random) -> tuple[Request, str | None]:
        """Choose a new call or a retry, and return it with its idempotency key.

        Most retries are of recent calls, many of which are still in progress.
        """
        if self._keyed and rng.random() < 0.4:
            request = self._keyed[-1 - int(rng.random() ** 4 * len(self._keyed))]
            return replace(request, variant=int(rng.random() < 0.2)), request.name
        self._calls += 1
        # Use short delays in runs with a busy leader, so that few timers are pending.
        # A pending timer wakes the leader anyway, which would hide a bug in which it misses newly set timers.
        delay_s = (1 if self._is_busy else DELAY_MAX_S) * rng.random() ** 3
        timers = list(self._model.timer_names)[-8:]
        request = Request(
            str(self._calls),
            delays_s=pick(rng, ((), (), (), (delay_s,), (delay_s,), (0.0,), (-1.0,), (delay_s,) * 4)),
            cancels=pick(rng, timers) if timers and rng.random() < 0.4 else 0,
            fails=rng.random() < 0.15,
            is_chained=rng.random() < 0.15,
        )
        if self._is_busy and rng.random() < 0.8:
            request = replace(request, delays_s=())
        if rng.random() < 0.4:
            return request, None
        self._keyed.append(request)
        return request, request.name

    async def _call(
        self, agenda: Agenda, request: Request, key: str | None, timeout_s: float, host: Host | None
    ) -> None:
        """Send one call, and check its outcome against the model.

        host: the host whose node sends the call, or None if a client process does.
        """
        outcome: Action | str
        began_ns = self.world.loop.now_ns
        self._sent_ns.setdefault(request.name, began_ns)
        try:
            outcome = await agenda.call.using(key=key, timeout_s=timeout_s)(request)
        except (NotAppended, OutcomeUnknown, NodeStopped) as error:
            self.counts[type(error).__name__] += 1
            _check_timeout(error, (self.world.loop.now_ns - began_ns) / S, timeout_s, host)
            return
        except KeyReused:
            first = self._model.by_name.get(request.name)
            assert first is not None, f"an unused key is accepted: {request}"
            assert first.request != request, f"a key is accepted with its first arguments: {request}"
            self.counts[KeyReused.__name__] += 1
            return
        except ValueError as error:
            outcome = str(error)
        first = self._model.by_name.get(request.name)
        assert first is not None, f"a call that has an outcome was executed: {request}"
        assert first.request == request, f"a key is refused with other arguments: {request}"
        expected = str(first.id) if request.fails else first
        assert outcome == expected, f"each call gets the first outcome: {outcome} for {first}"
        self.counts["ok"] += 1

    # -- timers during the faults

    async def _watch_lateness(self, seconds: float) -> None:
        until_ns = self.world.loop.now_ns + round(seconds * S)
        while self.world.loop.now_ns < until_ns:
            if (host := self.world.leader()) is not None:
                await run_inside(host, partial(self._check_lateness, host, self._handle(host)), POLL_S)
            await self.world.sleep(NOTICED_S)

    async def _check_lateness(self, host: Host, agenda: Agenda) -> None:
        """Check that, while timers are overdue, the leader runs at least one for every three consecutive calls.

        This bound holds for any load and for any speed of disks and networks.
        """
        raft, term = host.raft, host.raft.current_term
        with suppress(NotAppended, OutcomeUnknown, NodeStopped):
            first = await self._probe(agenda, (0.0,))
            overdue = {
                name
                for name, timer in self._model.pending.items()
                if timer.due <= first.time and timer.number <= first.number
            }
            await asyncio.sleep(NOTICED_S)
            while overdue := overdue & self._model.pending.keys():
                count = self.counts["timer"] + self._race_timers
                for _ in range(3):
                    await self._probe(agenda)
                if raft.current_term != term or raft.role_name != "leader":
                    return
                has_run = self.counts["timer"] + self._race_timers > count
                assert has_run or overdue - self._model.pending.keys(), (
                    f"timers run while commands do: {sorted(overdue)}"
                )

    async def _probe(self, agenda: Agenda, delays_s: tuple[float, ...] = ()) -> Action:
        self._calls += 1
        self._sent_ns[name := str(self._calls)] = self.world.loop.now_ns
        return await agenda.call.using(timeout_s=max(TIMEOUTS_S))(Request(name, delays_s=delays_s))

    # -- listeners

    async def _move(self, listener: _Listener, rng: random.Random) -> None:
        """Listen at one node after the other, with breaks."""
        while self.world.loop.now_ns < self._end_ns:
            # After the faults, use the leader: a follower may need longer than `LATE_S` to catch up.
            leader = self.world.leader() if self.world.loop.now_ns >= self._until_ns else None
            await self.world.sleep(0 if leader else STAY_S * rng.random() ** 3)
            host = leader if leader and leader.up else self.world.any_member(rng)
            if host is not None:
                listener.turn += 1
                begun = self._enter(host, partial(self._listen, listener, listener.turn))
                await self.world.sleep(STAY_S * rng.random())
                for task in begun:
                    task.cancel()

    async def _listen(self, listener: _Listener, turn: int, agenda: Agenda) -> None:
        with suppress(NodeStopped, NotAppended):
            while turn == listener.turn:
                count = listener.count
                try:
                    async for event in agenda.actions.listen(listener.position):
                        if turn != listener.turn:
                            return
                        assert [(event.value, event.position)] == self._model.events[count : count + 1], (
                            f"a listener sees all events in order: {event} as number {count}"
                        )
                        count += 1
                        listener.count, listener.position = count, event.position
                        self.counts["event"] += 1
                except Compacted:
                    later = len(self._model.events) - count
                    assert later > HISTORY, f"the latest events are kept: only {later} follow"
                    self.counts[Compacted.__name__] += 1
                    latest = await agenda.latest()
                    if turn == listener.turn:
                        listener.count, listener.position = latest

    # -- after the faults

    async def _watch(self) -> None:
        """Check that timers run and events arrive without further calls, as soon as one leader stays."""
        term, stable_ns, counts = None, 0, dict[int, int]()
        while (now_ns := self.world.loop.now_ns) < self._end_ns:
            self._clocks.sample()
            leader = self.world.leader() if now_ns >= self._until_ns else None
            if leader is None or leader.raft.current_term != term:
                term, stable_ns = leader and leader.raft.current_term, now_ns
                counts.clear()
            else:
                self._check_timers(stable_ns, now_ns - round(LATE_S * S))
                counts[now_ns // S] = len(self._model.events)
                count = counts.get(now_ns // S - round(LATE_S + STAY_S), 0)
                assert all(listener.count >= count for listener in self._listeners), (
                    "each event reaches the listeners"
                )
            await self.world.sleep(POLL_S)

    def _check_timers(self, stable_ns: int, until_ns: int) -> None:
        for name, timer in self._model.pending.items():
            # Count the delay only from when the leader was stable, because the cluster's time may stand still without a
            # leader.
            due_ns = max(timer.set_ns, stable_ns) + max(0, timer.delay_s) * CLOCK_ERROR * S
            assert due_ns > until_ns, f"each timer runs: {name}, {timer}"

    async def advance(self, rng: random.Random, timeout_s: float) -> None:
        """Check that a timer fires while a chain of other timers keeps setting new ones for times in the past."""
        race, ports = Race(), self.world.client_ports(rng)
        async with Client(self.world.addresses, objects=[race], ports=lambda: ports):
            number = await race.begin.using(timeout_s=timeout_s)()
            while not await race.is_finished.using(timeout_s=timeout_s)(number):
                await self.world.sleep(POLL_S)

    def farewell(self, id: NodeId) -> Any:
        name = f"farewell {len(self._sent_ns)}"
        self._sent_ns[name] = self.world.loop.now_ns
        return Agenda.call.messages["Agenda.call"](Request(name))

    def check(self, log: Sequence[Entry[Any]], hosts: Sequence[Host]) -> None:
        """Raise AssertionError unless each node has the expected timers and idempotency keys at the end."""
        for host in hosts:
            assert isinstance(host.machine, Objects), "each node has a machine"
            assert host.machine.timers.dues.keys() == {timer.id for timer in self._model.pending.values()}, (
                f"each node has the pending timers: node {host.id}"
            )
            assert host.machine.keys.keys.keys() >= {
                request.name for request in self._keyed if request.name in self._model.by_name
            }, f"each node has the keys: node {host.id}"
