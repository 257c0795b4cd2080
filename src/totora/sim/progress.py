"""Checks that clients, nodes, timers and queues advance after the last fault, while a majority is connected.

A fault that ends also ends the wait of everything that is stuck because of it. So this check keeps one node silent, dead or
unable to serve until all others have advanced.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from functools import partial
from typing import Any, Final, Protocol, runtime_checkable

from ..errors import SessionExpired
from ..raft.core.leases import free_ns
from ..raft.core.quorum import has_quorum
from ..types import NodeId
from .env.clock import CLOCK_ERROR, MS, S
from .env.sampling import pick
from .faults import Injector
from .faults.callers import CALLER_HOST, SHORT_TIMEOUTS_S, Caller
from .faults.degraded import slow_down
from .faults.injector import Undo, request
from .workloads.load import run_inside
from .world import Host

PROGRESS_S: Final = 20.0
"""The maximum time until each client has got an answer to a command and to a read, and each timer and queue has advanced."""

SLOW_PROGRESS_S: Final = 60.0
"""The time limit in place of `PROGRESS_S` when the links of clients are slow.

A handshake then takes longer than a client's first attempt waits, so it may have to try each address twice.
"""

FAILOVER_S: Final = 0.5
"""The maximum time between the death of the leader's process and the next election, if no lease delays it."""

NEW_CALLERS: Final = 3
LONG_TIMEOUT_S: Final = 5.0
POLL_S: Final = 0.01

LASTING: Final = ("pause", "kill", "ping-only")
"""The kinds of faults of which one may last during the final check that the cluster makes progress."""


@runtime_checkable
class Advancing(Protocol):
    """A workload with timers or queues."""

    async def advance(self, rng: random.Random, timeout_s: float) -> None:
        """Give the timers or queues work through a new client, and return when they have done it.

        Raises AssertionError if a check fails, and RaftError if a call does.
        """
        ...


class ProgressCheck:
    """Checks at the end of a run that the cluster makes progress while at most one node has a fault.

    hosts: the members, which all run and have the same log.
    kinds: the kinds of faults that the check may use.
    entry: returns an entry that a client may send.
    """

    def __init__(
        self,
        injector: Injector,
        hosts: Sequence[Host],
        kinds: Collection[str],
        entry: Callable[[NodeId], Any],
    ) -> None:
        self._injector, self._world = injector, injector.world
        self._hosts, self._kinds = hosts, kinds
        self._entry = partial(entry, hosts[0].id)
        self._rng = self._world.fork()
        self._situation = ["all nodes run"]

    async def run(self, workload: object) -> None:
        """Give at most one node a fault, and check that clients, the other nodes and the workload advance in time.

        Afterwards all members run again. Raises AssertionError if something does not advance.
        """
        world, rng = self._world, self._rng
        callers = await self._callers()
        leader = await world.until(self._connected_leader)
        kind, victim = self._choose(leader)
        undos = [] if victim is None else [await self._impair(kind, victim, leader)]
        # Both ends of the connection must notice the reset. Otherwise it could leave the cluster without a connected
        # majority.
        if self._happens("reset-one", 0.3) and world.network.reset_one(rng, is_noticed=True):
            self._situation.append("a connection was reset")
        bound_s = PROGRESS_S
        timeouts_s: Sequence[float] = (LONG_TIMEOUT_S,)
        if self._happens("slow-clients", 0.3):
            delay_ns = int((0.2 + 0.2 * rng.random()) * S)
            undos.append(slow_down(world, (CALLER_HOST,), delay_ns, pick(rng, (None, 50_000))))
            self._situation.append(f"packets of clients take {delay_ns // MS} ms")
            bound_s = SLOW_PROGRESS_S
        elif self._happens("short-timeouts", 0.6):
            timeouts_s = SHORT_TIMEOUTS_S
        checks = [self._check_caller(caller, pick(rng, timeouts_s), bound_s) for caller in callers]
        checks += [self._check_node(host) for host in self._hosts if host is not victim]
        if isinstance(workload, Advancing):
            checks.append(self._check_workload(workload))
        await asyncio.gather(*map(world.task, checks))
        for undo in undos:
            undo()
        for caller in callers:
            await caller.client.stop()
        await world.until(lambda: all(host.up for host in self._hosts))

    def _happens(self, kind: str, share: float) -> bool:
        return self._rng.random() < share and kind in self._kinds

    async def _callers(self) -> list[Caller]:
        """Return the clients to check: those that ran during the faults, and new ones with or without a connection."""
        callers = list(self._injector.callers or ())
        for _ in range(NEW_CALLERS):
            callers.append(caller := Caller(self._world, self._world.fork()))
            await caller.client.start()
            if self._rng.random() < 0.5:
                await caller.read(LONG_TIMEOUT_S)
        return callers

    def _connected_leader(self) -> Host | None:
        """Return the leader if all members follow it and have links to each other, or else None."""
        leader, ids = self._world.leader(), {host.id for host in self._hosts}
        is_connected = leader is not None and all(
            host.raft.leader_id == leader.id and ids - {host.id} <= host.raft.state.linked
            for host in self._hosts
        )
        return leader if is_connected else None

    # -- the fault that lasts

    def _choose(self, leader: Host) -> tuple[str, Host | None]:
        """Choose a kind of fault and the node that gets it, such that a majority remains without that node.

        The node is None if all nodes stay healthy.
        """
        is_tcp = self._world.settings.transport == "tcp"
        kinds = [kind for kind in LASTING if kind in self._kinds and (is_tcp or kind != "ping-only")]
        ids = {host.id for host in self._hosts}
        spare = [h for h in self._hosts if has_quorum(leader.raft.configuration, (ids - {h.id}).__contains__)]
        if not kinds or not spare:
            return "", None
        kind = pick(self._rng, kinds)
        # Choose a follower, because this fault blocks incoming entries, which a leader does not need.
        if kind == "ping-only":
            spare = [host for host in spare if host is not leader]
        elif leader in spare and self._rng.random() < 0.4:
            return kind, leader
        return kind, pick(self._rng, spare) if spare else None

    async def _impair(self, kind: str, victim: Host, leader: Host) -> Undo:
        self._situation = [f"node {victim.id} has the fault {kind}"]
        if kind == "ping-only":
            return self._world.network.stall_bulk(victim.name)
        if kind == "pause":
            victim.pause()
            return victim.resume
        if victim is leader and self._world.settings.transport == "tcp":
            await self._check_failover(leader)
        else:
            victim.kill()
        victim.repair()
        return partial(self._injector.start, victim)

    async def _check_failover(self, leader: Host) -> None:
        """Kill the leader, and check that an election begins at once.

        Some followers receive the leader's last entries only after they have noticed its death.
        """
        world, term = self._world, leader.raft.current_term
        others = [host for host in self._hosts if host is not leader]
        resumes = [world.network.stall_bulk(host.name) for host in others if self._rng.random() < 0.6]
        request(leader, lambda: leader.running.propose(self._entry()))
        await world.sleep(POLL_S)
        has_lease = any(
            host.raft.configuration.lease_ns or free_ns(host.raft.state) > host.clock.now_ns()
            for host in others
        )
        leader.kill()
        await world.sleep(POLL_S * self._rng.random())
        for resume in resumes:
            resume()
        bound_s = FAILOVER_S + has_lease * world.settings.election_min_s * CLOCK_ERROR
        deadline_ns = world.loop.now_ns + round(bound_s * S)
        while all(host.raft.current_term == term for host in others):
            assert world.loop.now_ns < deadline_ns, (
                f"an election follows the death of a leader at once: none within {bound_s:g} s"
            )
            await world.sleep(POLL_S)

    # -- what must advance

    async def _within(
        self, bound_s: float, work: Coroutine[Any, Any, None], rule: str, details: Callable[[], str]
    ) -> None:
        task, deadline_ns = self._world.task(work), self._world.loop.now_ns + round(bound_s * S)
        while not task.done():
            assert self._world.loop.now_ns < deadline_ns, (
                f"{rule}: not within {bound_s:g} s, while {' and '.join(self._situation)}; {details()}"
            )
            await self._world.sleep(POLL_S)

    async def _check_caller(self, caller: Caller, timeout_s: float, bound_s: float) -> None:
        calls: list[Callable[[], Awaitable[bool]]] = [
            lambda: caller.write(self._entry(), timeout_s),
            lambda: caller.read(timeout_s),
        ]
        if self._rng.random() < 0.5:
            calls.reverse()

        async def call() -> None:
            for send in calls:
                while not await send():
                    await self._world.sleep(POLL_S)

        await self._within(
            bound_s,
            call(),
            "each client advances",
            lambda: f"with timeouts of {timeout_s} s: {caller.error!r}",
        )

    async def _check_node(self, host: Host) -> None:
        async def call() -> None:
            try:
                await host.running.propose(self._entry(), timeout_s=2 * PROGRESS_S)
                await host.running.read_index(timeout_s=2 * PROGRESS_S)
            except SessionExpired:
                if not self._injector.may_age_log:
                    raise

        work = run_inside(host, call, POLL_S)
        await self._within(PROGRESS_S, work, "each healthy node advances", lambda: f"node {host.id}")

    async def _check_workload(self, workload: Advancing) -> None:
        work = workload.advance(self._world.fork(), 2 * PROGRESS_S)
        await self._within(PROGRESS_S, work, "each timer and queue advances", lambda: type(workload).__name__)
