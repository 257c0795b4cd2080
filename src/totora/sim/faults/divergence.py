"""Kinds of faults that make a replica differ or replace its state, with what an operator may do meanwhile."""

import random
from contextlib import suppress
from functools import partial
from typing import Final

from ...errors import RaftError
from ...raft.core.state import SNAPSHOTS_KNOWN
from ...types import NodeId
from ..env.sampling import pick
from ..world import Host
from .injector import Divergences, Injector, Undo, fault, node_fault, request

DETECTED_S: Final = 20.0
"""How long an operator waits for a quarantine, and then for the end of a repair."""


@node_fault("repair")
def _repair(injector: Injector, host: Host, rng: random.Random) -> Undo | None:
    """A node takes the state of another member, although its own may be right. Its state goes back meanwhile."""
    if host.machine is None or not host.raft.link_peers:
        return None
    _ask_repair(injector, host, pick(rng, host.raft.link_peers).id)
    return lambda: None


def _ask_repair(injector: Injector, host: Host, source: NodeId | None) -> None:
    if injector.divergences is not None:
        injector.divergences.repairing(host)
    node = host.running

    async def repair() -> None:
        with suppress(RaftError):
            await node.repair(source)

    request(host, lambda: host.world.task(repair()))


@fault("diverge", weight=2)
def _diverge(injector: Injector, rng: random.Random) -> Undo | None:
    """A command has another effect on one node (workload tally). Snapshots, restarts, a repair and a backup follow."""
    host, divergences = injector.any_up(rng), injector.divergences
    if divergences is None or host is None or not host.is_member:
        return None
    divergences.diverge(host)
    # Turn off restores and recoveries: their cluster might begin with a wrong state that nobody has noticed.
    injector.copies = None
    _ = injector.world.task(_operate(injector, divergences, host, rng))
    return lambda: None


async def _operate(injector: Injector, divergences: Divergences, host: Host, rng: random.Random) -> None:
    world = injector.world

    # Usually ask for a snapshot, so that the wrong state reaches the disk before the divergence is detected.
    if rng.random() < 0.7:
        await world.sleep(0.5)
        _ask_snapshot(injector, host)
    if not await host.logs("diverged", DETECTED_S):
        return
    divergences.check_node(host)
    await _disturb(injector, host, rng)
    for _ in range(int(rng.random() * (SNAPSHOTS_KNOWN + 2))):
        await world.sleep(rng.random())
        _ask_snapshot(injector, host)
    await _disturb(injector, host, rng)
    await world.sleep(3 * rng.random())
    if injector.stopped or not (host.up and host.running.has_diverged):
        return
    _ask_repair(injector, host, None)
    if rng.random() < 0.2:
        host.lose_power_after(int(rng.random() * 40))
        world.loop.call_later_ns(3_000_000_000, partial(_start_again, injector, host))
    if await host.logs("repaired", DETECTED_S):
        await _disturb(injector, host, rng)
        await world.sleep(2 * rng.random())
        await divergences.check_backup(host, rng)


def _ask_snapshot(injector: Injector, host: Host) -> None:
    if host.up and not injector.stopped:
        request(host, host.running.snapshot)


def _start_again(injector: Injector, host: Host) -> None:
    host.cancel_power_loss()
    injector.start(host)


async def _disturb(injector: Injector, host: Host, rng: random.Random) -> None:
    """Restart the node, fill its disk for a while, or do nothing."""
    world, kind = injector.world, rng.random()
    if injector.stopped or not host.up or kind < 0.3:
        return
    if kind < 0.5:
        host.kill()
    elif kind < 0.7:
        host.lose_power()
    elif kind < 0.85:
        await host.stop()
    elif not host.disk.is_limited:
        host.fill_disk(0)
        await world.sleep(2 * rng.random())
        host.disk.capacity_bytes = None
    await world.sleep(0.2 * rng.random())
    injector.start(host)
