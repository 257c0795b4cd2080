"""Faults of processes, networks and disks. Each function injects one kind, and returns a function that ends it."""

import contextlib
import random
from functools import partial
from typing import Final

from ...errors import RaftError, StorageError
from ...raft.session.requests import Level
from ..env.clock import MS, S
from ..env.disk import Fate
from ..env.sampling import pick
from ..env.worker import WORK_NS
from ..world import Host
from .injector import Direction, Injector, Undo, fault, node_fault, request
from .membership import may_be_lost

FATES: Final[tuple[Fate, ...]] = ("lost", "torn", "torn", "kept")


# -- hosts and processes


@node_fault("power", (10, 8_000))
def _power(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """A host loses power, now or soon. Of its unsynced data, everything, some sectors or nothing is lost."""
    if rng.random() < 0.3:
        host.lose_power(pick(rng, FATES))
    else:
        host.lose_power_after(int(rng.random() ** 2 * 30), pick(rng, FATES))

    def undo() -> None:
        host.cancel_power_loss()
        injector.start(host)

    return undo


@node_fault("kill", (10, 5_000))
def _kill(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """A process is killed with `kill -9`. Its operating system keeps running."""
    host.kill()
    return lambda: injector.start(host)


@fault("power-all", (10, 5_000))
def _power_all(injector: Injector, rng: random.Random) -> Undo | None:
    """All hosts lose power at the same time."""
    hosts = injector.running()
    for host in hosts:
        host.lose_power("torn")

    return partial(injector.start, *hosts) if hosts else None


@fault("succession", (100, 8_000))
def _succession(injector: Injector, rng: random.Random) -> Undo | None:
    """The leader is killed, and another host loses power during one of its next disk operations."""
    up = injector.running()
    leader = injector.leader()
    if leader is None or len(up) < 2:
        return None
    successor = pick(rng, [host for host in up if host is not leader])
    successor.lose_power_after(int(rng.random() * 8), pick(rng, FATES))
    leader.kill()

    def undo() -> None:
        successor.cancel_power_loss()
        injector.start(leader, successor)

    return undo


@fault("interregnum", (2_000, 8_000))
def _interregnum(injector: Injector, rng: random.Random) -> Undo | None:
    """The leader is isolated until another node is elected and killed. It then returns with its uncommitted entries."""
    old = injector.leader()
    others = [host for host in injector.hosts() if host is not old]
    if old is None or len(others) < 2:
        return None
    heal = injector.isolate(old)
    watches = True
    delay_ns = int(rng.random() ** 3 * 100 * MS)

    def over() -> None:
        nonlocal watches
        if watches:
            watches = False
            heal()

    def watch() -> None:
        if not watches:
            return
        new = next((host for host in others if host.role == "leader"), None)
        if new is not None:
            new.kill()
            over()
        else:
            injector.world.loop.call_later_ns(MS + delay_ns, watch)

    watch()

    def undo() -> None:
        over()
        injector.start(*others)

    return undo


@node_fault("midway", (500, 5_000))
def _midway(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """A node crashes between two effects, after a random number of further sends, writes or syncs."""
    gate = host.gate
    gate.crash_after = int(rng.random() ** 2 * 60)

    def undo() -> None:
        gate.crash_after = None
        injector.start(host)

    return undo


@node_fault("transfer")
def _transfer(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """A node is asked to transfer leadership, to a given node or to the one with the longest log."""
    target = None if rng.random() < 0.3 else injector.any_host(rng).id
    request(host, lambda: host.running.transfer(target, timeout_s=2))
    return lambda: None


PROBE_NS: Final = 20 * MS


@node_fault("lease", (2_000, 40_000))
def _lease(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """Leases are turned on, changed or turned off through a node, and all leaders get frequent lease reads."""
    part = rng.random()
    seconds = None if part < 0.15 else round(part * injector.world.settings.election_min_s, 3)
    host.gate.enter(lambda: injector.world.task(_set_lease(host, seconds)))
    is_active = True

    def probe() -> None:
        if is_active:
            for each in injector.hosts():
                if each.role == "leader":
                    each.gate.enter(partial(_read_by_lease, each))
            injector.world.loop.call_later_ns(PROBE_NS, probe)

    def undo() -> None:
        nonlocal is_active
        is_active = False

    probe()
    return undo


async def _set_lease(host: Host, seconds: float | None) -> None:
    with contextlib.suppress(RaftError):
        await host.running.members.lease(seconds, timeout_s=5)


def _read_by_lease(host: Host) -> None:
    """Request a lease read from a leader. The specification checks the outcome."""
    runtime = host.running._runtime
    if runtime is not None and host.raft.configuration.lease_ns:
        with contextlib.suppress(RaftError):
            runtime.requests.confirm_read(0.1, lambda outcome: None, Level(leased=True))


@node_fault("stop", (10, 3_000))
def _stop(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """A node is stopped normally."""
    stopping = injector.world.task(host.stop())

    async def restart() -> None:
        await stopping
        injector.start(host)

    return lambda: injector.world.task(restart())


@node_fault("pause", (10, 20_000))
def _pause(injector: Injector, host: Host, rng: random.Random) -> Undo | None:
    """A process is suspended. Messages to it are delivered afterwards, however old they are."""
    if host.gate.paused:
        return None
    gate = host.gate
    gate.pause()
    return gate.resume


@node_fault("clock")
def _clock(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """A wall clock jumps by up to a day."""
    host.shift_clock(int((rng.random() - 0.5) * 172_800 * S))
    return lambda: None


@fault("drift", (1_000, 30_000))
def _drift(injector: Injector, rng: random.Random) -> Undo | None:
    """A node's clock runs up to a tenth too fast or too slow, from its next start."""
    host = injector.any_host(rng)
    host.drift_ppm = int((rng.random() - 0.5) * 200_000)

    def undo() -> None:
        host.drift_ppm = 0

    return undo


# -- the network


@fault("partition", (50, 15_000))
def _partition(injector: Injector, rng: random.Random) -> Undo | None:
    """The nodes are split into two groups that cannot reach each other."""
    names = [host.name for host in injector.world.hosts.values()]
    side = {name: rng.random() < 0.5 for name in names}
    pairs = [(one, other) for one in names for other in names if side[one] != side[other]]
    return injector.cut(pairs) if pairs else None


@fault("isolate", (50, 15_000))
def _isolate(injector: Injector, rng: random.Random) -> Undo | None:
    """A node is isolated, in both directions or in one."""
    directions = _directions_of_a_node(injector, rng)
    return injector.cut(directions) if directions else None


@fault("hold", (100, 60_000))
def _hold(injector: Injector, rng: random.Random) -> Undo | None:
    """Messages from a node, to it, or both are held back, and delivered up to a minute later."""
    directions = _directions_of_a_node(injector, rng)
    if len(directions) > 1 and rng.random() < 0.5:
        directions = [pick(rng, directions)]
    return injector.hold(directions) if directions else None


def _directions_of_a_node(injector: Injector, rng: random.Random) -> list[Direction]:
    """Choose a random running node, and return its incoming links, its outgoing links, or both."""
    host = injector.any_up(rng)
    if host is None:
        return []
    others = [other.name for other in injector.world.hosts.values() if other is not host]
    kind = int(rng.random() * 3)
    directions = [(host.name, other) for other in others] if kind != 1 else []
    return directions + ([(other, host.name) for other in others] if kind != 2 else [])


@fault("cut", (20, 12_000))
def _cut(injector: Injector, rng: random.Random) -> Undo | None:
    """The link between two nodes is cut, in both directions or in one (a partial partition)."""
    pair = injector.any_pair(rng)
    if pair is None:
        return None
    return injector.cut([pair] if rng.random() < 0.5 else [pair, (pair[1], pair[0])])


@fault("reset")
def _reset(injector: Injector, rng: random.Random) -> Undo | None:
    """All streams between two nodes are reset."""
    pair = injector.any_pair(rng)
    if pair is None:
        return None
    injector.world.network.reset(*pair)
    return lambda: None


@fault("slow-link", (100, 15_000))
def _slow_link(injector: Injector, rng: random.Random) -> Undo | None:
    """Packets of a link take up to a second, and its bandwidth may be limited."""
    pair = injector.any_pair(rng)
    if pair is None:
        return None
    link = injector.world.network.link(*pair)
    longest_ns = int(10 ** (1 + 2 * rng.random()) * MS)
    link.delay_ns = longest_ns // 4, longest_ns
    if rng.random() < 0.3:
        link.bytes_per_s = 2_000 + int(rng.random() * 50_000)
    return lambda: injector.world.network.restore(*pair)


@fault("loss", (100, 20_000))
def _loss(injector: Injector, rng: random.Random) -> Undo | None:
    """A link loses and duplicates packets. Streams are only delayed."""
    pair = injector.any_pair(rng)
    if pair is None:
        return None
    link = injector.world.network.link(*pair)
    link.loss, link.doubled = rng.random() * 0.4, rng.random() * 0.3
    return lambda: injector.world.network.restore(*pair)


# -- disks


@node_fault("slow-disk", (200, 10_000))
def _slow_disk(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """Writes and syncs take up to half a second."""
    writer = host.writer
    longest_ns = int(10 ** (1 + 1.7 * rng.random()) * MS)
    writer.delay_ns = longest_ns // 10, longest_ns

    def undo() -> None:
        writer.delay_ns = WORK_NS

    return undo


@node_fault("stalled-disk", (100, 8_000))
def _stalled_disk(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """No write completes for some time."""
    host.writer.stall()
    return host.writer.resume


@node_fault("io-error", (100, 4_000))
def _io_error(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """The next write or sync fails once with EIO. The node must stop, and can be started again."""
    host.fail_next("sync" if rng.random() < 0.5 else "pwrite")

    def undo() -> None:
        host.fail_next(None)
        injector.start(host)

    return undo


@fault("full-disk", (100, 8_000))
def _full_disk(injector: Injector, rng: random.Random) -> Undo | None:
    """A disk or all disks are full, or a process cannot open more files. Work that can wait must wait."""
    hosts = [injector.any_host(rng)]
    free_bytes = int(rng.random() * 100_000)
    kind = rng.random()
    if kind < 0.3:
        # Nodes take snapshots at the same indexes, so disks of equal size are full at the same time.
        hosts = injector.hosts()
    for host in hosts:
        if kind > 0.8:
            host.take_descriptors()
        else:
            host.fill_disk(free_bytes)

    def undo() -> None:
        for host in hosts:
            host.take_descriptors(back=True)
            host.disk.capacity_bytes = None
            injector.start(host)

    return undo


@fault("no-space", (100, 8_000))
def _no_space(injector: Injector, rng: random.Random) -> Undo | None:
    """A disk is completely full: no file can grow by a single byte."""
    host = injector.any_host(rng)
    host.fill_disk(0)

    def undo() -> None:
        host.disk.capacity_bytes = None
        injector.start(host)

    return undo


@fault("flip", (0, 10_000))
def _flip(injector: Injector, rng: random.Random) -> Undo | None:
    """A bit of the log or of a snapshot changes on the disk. A node must detect this, and never return the data."""
    host = injector.any_host(rng)
    return (lambda: None) if host.damage(rng, 1) else None


@fault("stray-write", (0, 10_000))
def _stray_write(injector: Injector, rng: random.Random) -> Undo | None:
    """512 random bytes overwrite a part of the log or of a snapshot, as a misdirected write does."""
    host = injector.any_host(rng)
    return (lambda: None) if host.damage(rng, 512) else None


@fault("wipe", (100, 8_000))
def _wipe(injector: Injector, rng: random.Random) -> Undo | None:
    """A host permanently loses its disk, and the cluster rejects its old ID. Only a minority of nodes is affected."""
    host = injector.any_host(rng)
    if rng.random() < 0.7 or not may_be_lost(injector, host.id):
        return None
    if not (host.up or host.gate.crashed):
        # The node is already stopping, so skip this fault.
        return None
    if host.up:
        host.lose_power("lost")
    host.wipe()
    injector.lost.add(host.id)

    async def back() -> None:
        if not host.up:
            # The start may fail, because another fault may affect the new disk.
            with contextlib.suppress(StorageError):
                await host.start()

    return lambda: injector.world.task(back())
