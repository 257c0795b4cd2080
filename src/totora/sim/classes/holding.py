"""A simulated workload for locks, queues and barriers. Each client is part of a node's process and dies with it.

During the run, the workload checks what clients hold according to their own clocks. No client may hold what another one still
holds, or what any replica knows to have ended, and tokens must increase. Clients also give up, after which they must hold
nothing, and no delivery may count that cannot have reached a worker. At the end of the run, it checks that no job is lost,
and that nothing is held by clients that have died.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ...classes.objects import Objects
from ...classes.ready_made.barriers import Barriers as BarriersMachine
from ...classes.ready_made.claims import Claims
from ...classes.ready_made.dead_letters import DeadLetters
from ...classes.ready_made.endings import RETURNS_MAX
from ...classes.ready_made.leases import Leases
from ...classes.ready_made.locks import Locks as LocksMachine
from ...classes.ready_made.queues import Queue as QueueMachine
from ...errors import NodeStopped, NotAppended, NotYet, OutcomeUnknown, RaftError
from ...facade.client import Client
from ...facade.node import Node
from ...objects import Barriers, Held, Locks, Queue
from ...objects.holding import alarm
from ...schema.additions import LEASES
from ...trace.history.operations import Operation
from ...types import Entry, NodeId
from ..env.gate import Gate
from ..env.sampling import pick
from ..world import Host, World
from .dictionary import SlowObjects

TTLS_S: Final = (0.8, 2.0)
TIMEOUT_S: Final = 5.0
"""The maximum time in seconds that a client waits for a lock, job or barrier."""

WORK_MAX_S: Final = 8.0
"""The maximum time in seconds that a client holds a lock or job.

It covers several leases, so that a client may lose its connection meanwhile. Most clients hold a lock only briefly.
"""

LIMITS: Final = {"lock": 1, "semaphore": 2}
"""The semaphores by name, with the maximum number of holders."""

BARRIER_SIZE: Final = 3
"""The number of clients that meet at a barrier."""

DELIVERIES_MAX: Final = 4

GIVE_UP_S: Final = 0.1
"""The maximum time in seconds after which an impatient client gives up. It is shorter than all other timeouts."""

WATCH_S: Final = 0.05
OBJECTS: Final = ("Locks", "Queue", "Barriers", "Queue.dead_letters", "Queue.claims")

POLL_S: Final = 0.2
"""The interval in seconds at which a client checks for a crash of its node."""


EXITS: Final = "Exits"
"""The name of a second queue, in which some jobs make their worker raise SystemExit.

Such an exit does not increase the job's count of deliveries.
"""

EXITING_MAX: Final = 2
"""The maximum number of jobs in one run that make their workers exit: one during the faults, and one after them."""


async def _work_or_exit(exits: Queue[bool], timeout_s: float) -> bool:
    """Take one job. Returns whether it was done; otherwise it has made its worker exit."""
    with suppress(SystemExit):
        async with await exits.take(timeout_s=timeout_s) as task:
            if task.value:
                raise SystemExit(2)
        return True
    return False


class _Message:
    """A backend for objects that returns each command instead of sending it."""

    clock: Any = None

    def apply(self, command: Any, /, **_: Any) -> Any:
        return command

    query = wait = apply


class _Deliveries:
    """Compares the deliveries that the queue counts with the responses that can have delivered a job."""

    def __init__(self) -> None:
        self._unexplained = 0
        self._latest: Counter[int] = Counter()

    def sent(self, command: Any, outcome: asyncio.Future[Any]) -> None:
        name = type(command).__name__
        if name.endswith((".take", ".claim")) and not name.startswith(EXITS):
            self._unexplained -= 1
            outcome.add_done_callback(partial(self._answered, name))

    def _answered(self, name: str, outcome: asyncio.Future[Any]) -> None:
        if not outcome.cancelled() and outcome.exception() is None:
            result = outcome.result()
            self._unexplained += not (result[1] if name.endswith(".claims.take") else result)

    def received(self, id: int, deliveries: int) -> None:
        # Each received job counts as at least one delivery, because the count of a requeued job begins at 1 again.
        self._unexplained += max(1, deliveries - self._latest[id])
        self._latest[id] = deliveries
        assert self._unexplained <= 0, f"a delivery to a dead worker does not count: job {id}"


class _Process:
    """A client that lives and dies with a node's process. It passes the calls of its objects to that node.

    failures: the number of commands that failed for another reason than an impatient caller.
    """

    def __init__(
        self, node: Node[Any, Any, Any, Any], gate: Gate, ttl_s: float, deliveries: _Deliveries
    ) -> None:
        self.node, self.gate, self._deliveries = node, gate, deliveries
        self.clock, self.query, self.wait = node.clock, node.query, node.wait
        self.failures = 0
        self.locks, self.barriers = Locks(), Barriers()
        self.jobs = Queue(str, ttl_s=ttl_s, deliveries_max=DELIVERIES_MAX)
        self.exits = Queue(bool, EXITS, ttl_s=ttl_s)
        Objects([self.locks, self.jobs, self.barriers, self.exits]).bind(self)

    def apply(
        self, command: Any, /, *, timeout_s: float | None = None, key: str | None = None
    ) -> asyncio.Future[Any]:
        outcome = self.node.apply(command, timeout_s=timeout_s, key=key)
        self._deliveries.sent(command, outcome)
        if timeout_s is None or timeout_s > GIVE_UP_S:
            outcome.add_done_callback(self._count_failure)
        return outcome

    def _count_failure(self, outcome: asyncio.Future[Any]) -> None:
        self.failures += not outcome.cancelled() and outcome.exception() is not None

    async def impatiently(self, acquire: Any, rng: random.Random) -> Any:
        """Call `acquire` or `take` with a short timeout, or cancel it soon.

        Returns its result, or None on giving up.
        """
        seconds = GIVE_UP_S * rng.random() ** 4
        with suppress(NotYet, NotAppended, OutcomeUnknown, TimeoutError):
            if rng.random() < 0.5:
                return await acquire(timeout_s=seconds)
            async with asyncio.timeout(None) as limit:
                timer = self.clock.call_at(
                    self.clock.now_ns() + round(seconds * 1e9), partial(limit.reschedule, 0)
                )
                try:
                    return await acquire()
                finally:
                    timer.cancel()
        return None

    async def sleep(self, seconds: float) -> None:
        """Sleep for this many seconds of the node's clock. While the node is paused, this does not return."""
        clock = self.node.clock
        await alarm(clock, clock.now_ns() + round(seconds * 1e9))


class HoldingWorkload:
    """Clients that use locks, queues and barriers. counts: the number of operations by outcome."""

    patience_s: float = 3 * TIMEOUT_S
    history: Sequence[Operation] = ()

    def __init__(self, world: World, *, clients: int = 6) -> None:
        self.world = world
        self.counts: Counter[str] = Counter()
        self._clients = clients
        self._until_ns = 0
        self._held: dict[Held, tuple[str, Gate]] = {}
        self._tokens: Counter[str] = Counter()
        self._put: set[int] = set()
        self._done: set[int] = set()
        self._perhaps_done: set[int] = set()
        self._arrived = self._passed = self._attempts = 0
        self._has_exiting_job = False
        self._deliveries = _Deliveries()
        objects = self.machine()
        self.entry_type: Any = objects.signature.command
        objects.bind(_Message())
        self._final_object = objects.objects[LEASES]

    def machine(self) -> Objects:
        return SlowObjects([Locks(), Queue(str), Barriers(), Queue(bool, EXITS)])

    # -- clients

    def begin(self, seconds: float) -> None:
        """Let the clients work for this many seconds."""
        self._until_ns = self.world.loop.now_ns + round(seconds * 1e9)
        self._tasks = [self.world.task(self._client(self.world.fork())) for _ in range(self._clients)]
        self._tasks.append(self.world.task(self._watch()))

    @property
    def _is_running(self) -> bool:
        return self.world.loop.now_ns < self._until_ns

    async def _client(self, rng: random.Random) -> None:
        """Keep starting a client in the process of a random node, each after the previous one has ended."""
        while self._is_running:
            await self.world.sleep(2 * rng.random())
            if (host := self.world.any_member(rng)) is not None:
                process = _Process(host.running, host.gate, pick(rng, TTLS_S), self._deliveries)
                lives: list[asyncio.Task[None]] = []
                host.gate.enter(lambda: lives.append(self.world.task(self._live(process, rng))))  # noqa: B023
                while not host.gate.crashed and not (lives and lives[0].done()):
                    await self.world.sleep(POLL_S)

    async def _live(self, process: _Process, rng: random.Random) -> None:
        works = (
            self._hold,
            self._hold,
            self._give_up,
            self._put_job,
            self._do_job,
            self._do_job,
            self._meet,
            self._exit_in_job,
            self._handle_letters,
        )
        while self._is_running:
            await process.sleep(rng.random())
            try:
                await pick(rng, works)(process, rng)
            except NodeStopped:
                return
            except RaftError as error:
                self.counts[type(error).__name__] += 1
            else:
                self.counts["ok"] += 1

    async def _hold(self, process: _Process, rng: random.Random) -> None:
        name = pick(rng, tuple(LIMITS))
        lock = process.locks.semaphore(name, LIMITS[name], ttl_s=pick(rng, TTLS_S))
        async with await lock.acquire(timeout_s=TIMEOUT_S) as held:
            self._has(process, name, held, LIMITS[name])
            await process.sleep(WORK_MAX_S * rng.random() ** 3)

    async def _give_up(self, process: _Process, rng: random.Random) -> None:
        self._attempts += 1
        lock, failures = process.locks.lock(f"attempt {self._attempts}", ttl_s=max(TTLS_S)), process.failures
        if (held := await process.impatiently(lock.acquire, rng)) is not None:
            await held.release()
        # Commands keep their order, so a no-op (renewing no leases) waits for all earlier ones.
        # The first waits for the abandoned request for the lock, and the second for the release that follows it.
        for _ in range(2):
            await process.sleep(WATCH_S)
            await process.locks.machine.leases.keep([])
        assert not await lock.holders() or process.failures > failures, (
            f"a caller that gave up holds nothing: {lock.name}"
        )

    async def _put_job(self, process: _Process, rng: random.Random) -> None:
        self._put.add(await process.jobs.put("job"))

    async def _do_job(self, process: _Process, rng: random.Random) -> None:
        task = await process.impatiently(process.jobs.take, rng) if rng.random() < 0.3 else None
        task = task or await process.jobs.take(timeout_s=TIMEOUT_S)
        self._deliveries.received(task.id, task.deliveries)
        self._has(process, f"job {task.id}", task.held, 1)
        assert task.id not in self._done, f"a finished job is not done again: {task.id}"
        async with task:
            await process.sleep(WORK_MAX_S * rng.random() ** 3)
            if (ends := rng.random()) < 0.2:
                await task.give_back()
                return
            if ends < 0.3:
                self._held.pop(task.held, None)
                await task.reject()
                return
            self._perhaps_done.add(task.id)
            # Stop counting the job as held, because its lease may end as soon as `done` is sent.
            self._held.pop(task.held, None)
            await task.done()
            self._done.add(task.id)

    async def _exit_in_job(self, process: _Process, rng: random.Random) -> None:
        if not self._has_exiting_job:
            self._has_exiting_job = True
            await process.exits.put(True)
        await _work_or_exit(process.exits, WATCH_S + rng.random())

    async def _handle_letters(self, process: _Process, rng: random.Random) -> None:
        """Requeue some dead letters, and remove others."""
        async for letter in process.jobs.dead_letters:
            if rng.random() < 0.5:
                await process.jobs.dead_letters.requeue(letter.id)
            elif rng.random() < 0.2:
                self._perhaps_done.add(letter.id)
                await process.jobs.dead_letters.remove(letter.id)

    async def _meet(self, process: _Process, rng: random.Random) -> None:
        self._arrived += 1
        await process.barriers.wait("barrier", BARRIER_SIZE, timeout_s=TIMEOUT_S, ttl_s=pick(rng, TTLS_S))
        self._passed += 1
        assert self._passed <= self._arrived // BARRIER_SIZE * BARRIER_SIZE, (
            "no participant passes the barrier before all have arrived"
        )

    # -- checks

    def _has(self, process: _Process, name: str, held: Held, limit: int) -> None:
        """Record that a client holds a lock or job from now on, and check that this is allowed."""
        others = [other for other, (what, _) in self._believed().items() if what == name]
        self._held[held] = name, process.gate
        assert len(others) < limit, f"there are more holders than allowed: {name}"
        if limit == 1:
            assert held.token > self._tokens[name], f"a token is higher than those before it: {name}"
            self._tokens[name] = held.token

    def _believed(self) -> dict[Held, tuple[str, Gate]]:
        """Return everything that live clients currently hold according to their own clocks."""
        self._held = {
            held: (name, gate)
            for held, (name, gate) in self._held.items()
            if not gate.crashed and held.is_held
        }
        return self._held

    async def _watch(self) -> None:
        while self._is_running:
            await self.world.sleep(WATCH_S)
            known = [_leases_of(host) for host in self.world.hosts.values() if host.up]
            for held, (name, _) in self._believed().items():
                assert all(held.token in leases.ttls or held.token > leases.last for leases in known), (
                    f"a client believes that it holds an expired lock or job: {name}"
                )

    async def advance(self, rng: random.Random, timeout_s: float) -> None:
        """Check that a job is delivered although the jobs before it make their workers exit."""
        exits, ports = Queue(bool, EXITS, ttl_s=timeout_s), self.world.client_ports(rng)
        async with Client(self.world.addresses, objects=[exits], ports=lambda: ports):
            for is_exiting in True, False:
                await exits.put.using(timeout_s=timeout_s)(is_exiting)
            for _ in range(EXITING_MAX * (RETURNS_MAX + 1) + 1):
                if await _work_or_exit(exits, timeout_s):
                    return
        raise AssertionError(
            "no job blocks its queue: the job behind one that makes its workers exit is not delivered"
        )

    def farewell(self, id: NodeId) -> Any:
        return self._final_object.keep([])  # type: ignore[attr-defined]

    def check(self, log: Sequence[Entry[Any]], hosts: Sequence[Host]) -> None:
        """Check the final state machines after all clients have ended. Raises AssertionError if one is wrong.

        All state machines must agree, nothing may be held, and no job may be lost.
        """
        states = set[bytes]()
        for host in hosts:
            machine = host.machine
            assert isinstance(machine, Objects), "each node has a machine"
            states.add(b"".join(machine.snapshot()))
            locks, jobs, barriers, letters, claims = (machine.objects[name] for name in OBJECTS)
            assert isinstance(locks, LocksMachine)
            assert isinstance(jobs, QueueMachine)
            assert isinstance(barriers, BarriersMachine)
            assert isinstance(letters, DeadLetters)
            assert isinstance(claims, Claims)
            held = [
                *locks.rooms,
                *jobs.taken,
                *jobs.workers,
                *barriers.gates,
                *letters.limits,
                *claims.unclaimed,
            ]
            assert not held, f"a stopped client holds nothing: node {host.id}"
            kept = jobs.jobs.keys() | letters.letters.keys()
            assert self._put <= kept | self._perhaps_done, f"no job is lost: node {host.id}"
            assert not jobs.jobs.keys() & letters.letters.keys(), f"a job is in one place: node {host.id}"
            assert not self._done & kept, f"a finished job is removed: node {host.id}"
            assert jobs.jobs.keys() == jobs.ready.keys() | jobs.returned.keys(), (
                f"an unfinished job waits for a worker: node {host.id}"
            )
        assert len(states) == 1, "all machines are in one state"


def _leases_of(host: Host) -> Leases:
    assert isinstance(host.machine, Objects), "each node has a machine"
    leases = host.machine.objects[LEASES]
    assert isinstance(leases, Leases)
    return leases
