"""Kinds of faults that bring a node into a rare state: its log is truncated, or it needs a snapshot."""

import random
from functools import partial
from typing import Final

from ...raft.core.roles import Leader
from ...raft.core.state import SNAPSHOTS_KNOWN
from ...raft.core.summary import SESSION_IDLE_NS
from ..env.clock import MS
from ..env.gate import Gate
from ..world import Host, World
from .injector import Injector, Undo, fault, request

BUSY_CALLS: Final = 10
"""A node is busy if this many calls wait for its state machine."""

SLOW_COMMAND_NS: Final = 6 * MS
"""The duration of a command during the fault `slow-commands`.

It exceeds the time slice of the applier, so that the node handles messages between the commands of a batch.
"""


@fault("depose", (1_000, 10_000), weight=2)
def _depose(injector: Injector, rng: random.Random) -> Undo | None:
    """Leaders are isolated one by one, and must truncate their newest entries. Sessions may expire."""
    if len(injector.hosts()) < 3:
        return None
    world, is_active = injector.world, True

    async def depose() -> None:
        while is_active:
            if (leader := world.leader()) is not None and injector.may_age_log and rng.random() < 0.3:
                _expire_sessions(leader)
                await world.sleep(0.3 * rng.random())
            if not injector.stopped and (leader := world.leader()) is not None:
                heal = injector.isolate(leader)
                _append_noop(leader)
                # Meanwhile, the clients of the isolated leader append entries too.
                await world.sleep(0.5 * rng.random())
                _reset_connections(leader)
                await world.sleep(0.5 * rng.random())
                heal()
                _reset_connections(leader)
            await world.sleep(0.1 + rng.random())

    def undo() -> None:
        nonlocal is_active
        is_active = False

    _ = world.task(depose())
    return undo


def _expire_sessions(leader: Host) -> None:
    """Make the next entry so much later that all sessions expire, without simulating that time."""
    role = leader.raft.state.role
    assert isinstance(role, Leader), "only a leader has a time for the log"
    role.epoch_ns += SESSION_IDLE_NS


def _append_noop(leader: Host) -> None:
    runtime = leader.running._started()
    leader.gate.enter(lambda: runtime.guard(runtime._engine.keep_time))


def _reset_connections(host: Host) -> None:
    for other in host.world.hosts.values():
        host.world.network.reset(host.name, other.name)


@fault("slow-commands", (5_000, 30_000), weight=2)
def _slow_commands(injector: Injector, rng: random.Random) -> Undo | None:
    """A command blocks a busy node while the leader compacts its log. Its next commands take milliseconds."""
    world = injector.world
    hosts = [host for host in injector.hosts() if host.up and host.machine is not None]

    def command(host: Host) -> None:
        host.spend_command_time()
        applier = host.running._applier if host.up else None
        if applier is not None and applier.calls.count >= BUSY_CALLS and not host.gate.paused:
            host.gate.on_command = partial(world.loop.spend, SLOW_COMMAND_NS)
            host.gate.pause()
            world.loop.call_later_ns(0, partial(fall_behind, host, host.gate))

    def fall_behind(host: Host, gate: Gate) -> None:
        _reset_connections(host)
        world.task(_compact(world, rng)).add_done_callback(lambda _: gate.resume())

    def undo() -> None:
        for host in hosts:
            host.gate.on_command = host.spend_command_time

    for host in hosts:
        host.gate.on_command = partial(command, host)
    return undo if hosts else None


async def _compact(world: World, rng: random.Random) -> None:
    """Let the leader take so many snapshots that it removes the entries which it has now."""
    for _ in range(SNAPSHOTS_KNOWN + 1):
        if (leader := world.leader()) is not None:
            _append_noop(leader)
        await world.sleep(0.5 * rng.random())
        if (leader := world.leader()) is not None:
            request(leader, leader.running.snapshot)


@fault("bad-snapshot", (3_000, 30_000), weight=2)
def _bad_snapshot(injector: Injector, rng: random.Random) -> Undo | None:
    """A node is isolated until it needs a snapshot. The one that the leader sends is damaged, and nobody repairs it."""
    if len(injector.hosts()) < 3:
        return None
    heal = injector.isolate(injector.any_host(rng))
    _ = injector.world.task(_compact(injector.world, rng))

    def undo() -> None:
        if (leader := injector.world.leader()) is not None:
            leader.damage_snapshot(rng)
        heal()

    return undo
