"""Faults of several wall clocks."""

from __future__ import annotations

import random

from ..env.clock import S
from ..env.sampling import pick
from .injector import Injector, Undo, fault


@fault("wrong-in-turn", (5_000, 20_000))
def _wrong_in_turn(injector: Injector, rng: random.Random) -> Undo | None:
    """A wall clock is a day ahead until its node is isolated. Some seconds later, another one is ahead for a while."""
    if len(hosts := injector.running()) < 2:
        return None
    world, day_ns = injector.world, 86_400 * S
    first = pick(rng, hosts)
    second = pick(rng, [host for host in hosts if host is not first])
    ends: list[Undo] = []
    is_active = True

    async def play() -> None:
        for host in (first, second):
            clock = host.clock
            host.shift_clock(day_ns)
            await world.sleep(2 * rng.random())
            clock.wall_offset_ns -= day_ns
            if host is first and is_active:
                ends.append(injector.isolate(host))
                await world.sleep(3 + 3 * rng.random())

    def undo() -> None:
        nonlocal is_active
        is_active = False
        for end in ends:
            end()

    _ = world.task(play())
    return undo
