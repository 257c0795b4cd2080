"""Kinds of faults that bring a node into a rare state: its log is truncated, or it needs a snapshot."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Final

from ..aio.server.runtime import Runtime
from .injector import MS, Injector, fault
from .world import Host

__all__: list[str] = []

SLOW_COMMAND_NS: Final = 6 * MS
"""Longer than a slice of the applier, so that the node handles messages between the commands of a batch."""


@fault("depose", (1_000, 10_000), weight=2)
def _depose(injector: Injector, chance: random.Random) -> Callable[[], object] | None:
    """One leader after the other is isolated until it is replaced. It must truncate its newest entries."""
    if len(injector.hosts()) < 3:
        return None
    world, is_active = injector.world, True

    async def depose() -> None:
        while is_active:
            if (leader := world.leader()) is not None:
                heal = injector.isolate(leader)
                leader.gate.enter(partial(_append_noop, leader.running._started()))
                await world.sleep(0.5 * chance.random())  # Its clients append entries too.
                _reset_connections(leader)
                await world.sleep(0.5 * chance.random())
                heal()
                _reset_connections(leader)
            await world.sleep(0.1 + chance.random())

    def undo() -> None:
        nonlocal is_active
        is_active = False

    _ = world.task(depose())
    return undo


def _append_noop(runtime: Runtime) -> None:
    runtime.guard(runtime._engine.keep_time)


def _reset_connections(host: Host) -> None:
    for other in host.world.hosts.values():
        host.world.ether.reset(host.name, other.name)


@fault("slow-commands", (3_000, 25_000), weight=2)
def _slow_commands(injector: Injector, chance: random.Random) -> Callable[[], object] | None:
    """The commands of a node take milliseconds. While callers wait, some block it for seconds."""
    host = injector.any_up(chance)
    if host is None or host.machine is None:
        return None
    gate, loop, applier = host.gate, injector.world.loop, host.running._applier
    blocked_ns = int((1_000 + 4_000 * chance.random()) * MS)

    def command() -> None:
        loop.spend(SLOW_COMMAND_NS)
        if applier is not None and applier.calls.count and not gate.paused and chance.random() < 0.05:
            gate.pause()
            loop.call_at_ns(loop.now_ns, partial(_reset_connections, host))
            loop.call_at_ns(loop.now_ns + blocked_ns, gate.resume)

    def undo() -> None:
        gate.on_command = host.spend_command_time
        gate.resume()

    gate.on_command = command
    return undo


@fault("bad-snapshot", (3_000, 30_000))
def _bad_snapshot(injector: Injector, chance: random.Random) -> Callable[[], object] | None:
    """A node is isolated. When it returns, the leader's newest snapshot is damaged, and nobody repairs it."""
    if len(injector.hosts()) < 3:
        return None
    heal = injector.isolate(injector.any_host(chance))

    def undo() -> None:
        if (leader := injector.world.leader()) is not None:
            leader.damage_snapshot(chance)
        heal()

    return undo
