"""Kinds of faults that leave a node or a connection partly working, so that no timeout of the network ends them."""

import random
from typing import Final

from ..env.clock import MS
from ..env.sampling import pick
from ..world import CLIENT_HOST, Host, World
from .callers import CALLER_HOST, SHORT_TIMEOUTS_S, Caller
from .injector import Injector, Undo, fault, node_fault

CALLERS_MAX: Final = 2
"""The number of clients after which the fault `short-timeouts` reuses its clients instead of starting new ones."""


@node_fault("ping-only", (1_000, 20_000))
def _ping_only(injector: Injector, host: Host, rng: random.Random) -> Undo | None:
    """A node answers pings and heartbeats, but gets no entries or snapshots, so it can serve nothing."""
    if injector.world.settings.transport != "tcp":
        return None
    return injector.world.network.stall_bulk(host.name)


@fault("reset-one", weight=2)
def _reset_one(injector: Injector, rng: random.Random) -> Undo | None:
    """A single connection of a node or a client is reset, and the others stay. Its other end may not notice."""
    is_reset = injector.world.network.reset_one(rng, is_noticed=rng.random() < 0.5)
    return (lambda: None) if is_reset else None


@fault("slow-clients", (1_000, 20_000))
def _slow_clients(injector: Injector, rng: random.Random) -> Undo | None:
    """Packets between clients and nodes take up to half a second, and their bandwidth may be limited."""
    bytes_per_s = 2_000 + int(rng.random() * 50_000) if rng.random() < 0.5 else None
    return slow_down(injector.world, (CLIENT_HOST, CALLER_HOST), int(rng.random() * 500 * MS), bytes_per_s)


def slow_down(world: World, clients: tuple[str, ...], delay_ns: int, bytes_per_s: int | None) -> Undo:
    """Slow down the links between these hosts and all nodes, and return a function that ends this."""
    pairs = [(client, host.name) for client in clients for host in world.hosts.values()]
    directions = pairs + [(other, one) for one, other in pairs]
    for direction in directions:
        link = world.network.link(*direction)
        link.delay_ns, link.bytes_per_s = (delay_ns, delay_ns), bytes_per_s

    def undo() -> None:
        for direction in directions:
            world.network.restore(*direction)

    return undo


@fault("short-timeouts", (2_000, 20_000))
def _short_timeouts(injector: Injector, rng: random.Random) -> Undo | None:
    """A client reads with timeouts of at most a second. It stays connected for the check of progress."""
    world, callers, is_active = injector.world, injector.callers, True
    if callers is None:
        return None
    is_new, timeout_s = len(callers) < CALLERS_MAX, pick(rng, SHORT_TIMEOUTS_S)
    caller = Caller(world, rng) if is_new else pick(rng, callers)

    async def read() -> None:
        if is_new:
            await caller.client.start()
            callers.append(caller)
        while is_active:
            await world.sleep(rng.random() * (1 if await caller.read(timeout_s) else 0.05))

    def undo() -> None:
        nonlocal is_active
        is_active = False

    _ = world.task(read())
    return undo
