"""Schedules of random faults, and the injector that applies them to a simulated cluster.

A schedule is drawn before the run begins. It depends only on the seed, the length of the run and the allowed kinds of faults.
Each fault has its own number, which determines its details, so the removal of a fault does not change the others. This allows a
shrinker to reduce a schedule to the necessary faults.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial, wraps
from typing import Any, Final, Protocol

import msgspec

from ...errors import RaftError
from ...raft.system.running_loop import current_loop
from ...types import NodeId
from ..checks.data_copy import DataCopy
from ..env.clock import MS, S
from ..env.sampling import pick
from ..world import Host, World
from .callers import Caller

Undo = Callable[[], object]
"""A function that ends a fault."""

type Direction = tuple[str, str]
"""A direction between two hosts: the names of the source and the target."""


class Fault(msgspec.Struct, frozen=True, array_like=True):
    """A scheduled fault, with its kind, its start and its duration.

    number: the seed of its random details, such as the node that it affects.
    """

    kind: str
    at_ns: int
    for_ns: int
    number: int


def schedule(
    rng: random.Random, kinds: Iterable[str], seconds: float, *, rate_per_s: float = 0.5
) -> list[Fault]:
    """Draw a schedule for the first `seconds` of a run, sorted by time."""
    allowed = [kind for kind in sorted(kinds) for _ in range(KINDS[kind].weight)]
    faults: list[Fault] = []
    at_ns, end_ns = 0, round(seconds * S)
    while allowed:
        # Squaring the random number makes periods with many faults alternate with quiet ones.
        at_ns += int(rng.random() ** 2 * 3 * S / rate_per_s) + 1
        if at_ns >= end_ns:
            break
        kind = pick(rng, allowed)
        shortest, longest = KINDS[kind].lasts_ms
        for_ns = int((shortest + rng.random() ** 2 * (longest - shortest)) * MS)
        faults.append(Fault(kind, at_ns, for_ns, rng.getrandbits(48)))
    return faults


class Divergences(Protocol):
    """A workload that can make one replica differ from the others, and checks the quarantine and repair that follow."""

    def diverge(self, host: Host) -> None: ...

    def repairing(self, host: Host) -> None: ...

    def check_node(self, host: Host) -> None: ...

    async def check_backup(self, host: Host, rng: random.Random) -> None: ...


class Injector:
    """Injects the faults of one run into one simulated world.

    injected: the number of faults that took place, by kind.
    lost: the nodes that have lost their disks, and cannot return as the members that they were.
    copies: the latest data directory that each of the faults `restore` and `recover` has made. If it is None, these
        faults do not happen, because nothing would check their results.
    divergences: the workload that carries out the fault `diverge`. If it is None, that fault does not happen.
    callers: the clients that the fault `short-timeouts` has started. If it is None, that fault does not happen, because
        nothing would stop its clients.
    may_age_log: whether a fault may make the time in the log jump ahead. That would make the keys and leases of a state
        machine expire early.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.injected: Counter[str] = Counter()
        self.lost: set[NodeId] = set()
        self.copies: dict[str, DataCopy] | None = None
        self.stopped = self.may_age_log = False
        self.has_begun = False
        self.divergences: Divergences | None = None
        self.callers: list[Caller] | None = None
        self._cuts: Counter[Direction] = Counter()
        self._holds: Counter[Direction] = Counter()
        self._undo: dict[int, Undo] = {}
        self._number = 0
        self._starting: set[NodeId] = set()

    def begin(self, faults: Iterable[Fault]) -> None:
        """Schedule these faults, relative to the current time."""
        self.has_begun = True
        for fault in faults:
            self.world.loop.call_later_ns(fault.at_ns, partial(self._inject, fault))

    def _inject(self, fault: Fault) -> None:
        if self.stopped:
            return
        undo = KINDS[fault.kind].inject(self, random.Random(fault.number))
        if undo is None:
            return
        self.injected[fault.kind] += 1
        self._number += 1
        number = self._number
        self._undo[number] = undo
        self.world.loop.call_later_ns(fault.for_ns, lambda: self._end(number))

    def _end(self, number: int) -> None:
        undo = self._undo.pop(number, None)
        if undo is not None:
            undo()

    async def end_all(self) -> None:
        """End all faults, prevent new ones, and start every node that can be started."""
        self.stopped = True
        for number in sorted(self._undo):
            self._end(number)
        self.world.network.heal_all()
        for host in self.hosts():
            host.cancel_crashes()
            host.take_descriptors(back=True)
            host.disk.capacity_bytes = None
            host.repair(everything=False)
            if host.up:
                # Wait for the pending writes, because one of them may still report a disk error that stops the node.
                await self.world.until(lambda host=host: host.writer.is_idle)  # type: ignore[misc]
            self.start(host)
        await self.world.until(lambda: all(host.up for host in self.hosts()), within_s=60)

    # -- used by the faults

    def hosts(self) -> list[Host]:
        """Return the hosts that are not permanently lost."""
        return [host for id, host in self.world.hosts.items() if id not in self.lost]

    def running(self) -> list[Host]:
        return [host for host in self.hosts() if host.up]

    def leader(self) -> Host | None:
        """Return the host of the first node that believes that it is the leader, or None."""
        return next((host for host in self.hosts() if host.role == "leader"), None)

    def any_host(self, rng: random.Random) -> Host:
        return pick(rng, self.hosts())

    def any_up(self, rng: random.Random) -> Host | None:
        up, leader = self.running(), self.leader()
        if leader is not None and rng.random() < 0.4:
            return leader  # Prefer the leader, because its faults have the greatest effect.
        return pick(rng, up) if up else None

    def any_pair(self, rng: random.Random) -> Direction | None:
        hosts = self.hosts()
        if len(hosts) < 2:
            return None
        one = int(rng.random() * len(hosts))
        other = (one + 1 + int(rng.random() * (len(hosts) - 1))) % len(hosts)
        return hosts[one].name, hosts[other].name

    def start(self, *hosts: Host) -> None:
        """Start these nodes if they are down.

        If a node does not start with its damaged disk, its disk is repaired, and it is started again after a second.
        """
        for host in hosts:
            if not (host.up or host.id in self.lost or host.id in self._starting):
                self._starting.add(host.id)
                _ = self.world.task(self._start(host))

    async def _start(self, host: Host) -> None:
        try:
            await host.start()
        except RaftError as error:
            if not host.may_fail:
                raise AssertionError(
                    f"node {host.id} does not start, although its disk is undamaged: {error}"
                ) from error
            host.repair()
            self.world.loop.call_later_ns(S, lambda: self.start(host))
        finally:
            self._starting.discard(host.id)

    def cut(self, directions: Iterable[Direction]) -> Undo:
        """Cut the network in these directions, and return a function that ends the cut.

        A direction opens when all faults that cut it have ended.
        """
        return _block(list(directions), self._cuts, self.world.network.cut, self.world.network.heal)

    def isolate(self, host: Host) -> Undo:
        """Cut the links between a host and all others, and return a function that ends the cut."""
        others = [other.name for other in self.hosts() if other is not host]
        return self.cut(
            direction for other in others for direction in ((host.name, other), (other, host.name))
        )

    def hold(self, directions: Iterable[Direction]) -> Undo:
        """Hold back messages in these directions, and return a function that ends this.

        The messages arrive when all faults that hold their direction have ended.
        """
        return _block(list(directions), self._holds, self.world.network.hold, self.world.network.release)


def _block(
    directions: Sequence[Direction],
    count: Counter[Direction],
    block: Callable[[str, str], None],
    unblock: Callable[[str, str], None],
) -> Undo:
    for direction in directions:
        count[direction] += 1
        block(*direction)

    def undo() -> None:
        for direction in directions:
            count[direction] -= 1
            if not count[direction]:
                unblock(*direction)

    return undo


type InjectAtNode = Callable[[Injector, Host, random.Random], Undo | None]
type Inject = Callable[[Injector, random.Random], Undo | None]
"""A function that injects a fault, and returns the function that ends it, or None if it is not possible now."""


@dataclass(slots=True, frozen=True)
class Kind:
    """A kind of fault.

    lasts_ms: the minimum and maximum duration.
    about: the description for users.
    weight: the frequency relative to other kinds.
    """

    inject: Inject
    lasts_ms: tuple[int, int]
    about: str
    weight: int = 1


KINDS: Final[dict[str, Kind]] = {}
"""All kinds of faults, by name. The other modules of this package register them."""

FAULTS: Final[dict[str, Kind]] = {}
"""The kinds of faults that happen by default, by name.

New kinds are not added here, so that users' tests meet them only if they ask for them by name.
"""


def fault(
    name: str, lasts_ms: tuple[int, int] = (0, 0), *, weight: int = 1, is_default: bool = True
) -> Callable[[Inject], Inject]:
    def register(inject: Inject) -> Inject:
        KINDS[name] = Kind(inject, lasts_ms, (inject.__doc__ or "").strip(), weight)
        if is_default:
            FAULTS[name] = KINDS[name]
        return inject

    return register


def node_fault(
    name: str, lasts_ms: tuple[int, int] = (0, 0), *, is_default: bool = True
) -> Callable[[InjectAtNode], Inject]:
    """Register a fault of one random running node, whose host the function receives."""

    def register(inject: InjectAtNode) -> Inject:
        @wraps(inject)
        def at_any_node(injector: Injector, rng: random.Random) -> Undo | None:
            host = injector.any_up(rng)
            return None if host is None else inject(injector, host, rng)

        return fault(name, lasts_ms, is_default=is_default)(at_any_node)

    return register


def check_kinds(kinds: Iterable[str]) -> None:
    """Raise ValueError if a kind of fault is unknown."""
    if unknown := sorted(set(kinds) - set(KINDS)):
        raise ValueError(f"no such kind of fault: {', '.join(unknown)}; there are {', '.join(KINDS)}")


def request(host: Host, send: Callable[[], asyncio.Future[Any]]) -> None:
    """Make a request inside the process of a node, and ignore its outcome."""
    gate = host.gate

    def ask() -> None:
        if current_loop() is None:
            # The event loop is not running if a script has resumed the process between two of its steps. Send the
            # request when the loop runs again.
            host.world.loop.call_soon(gate.enter, ask)
        else:
            send().add_done_callback(lambda done: done.cancelled() or done.exception())

    gate.enter(ask)
