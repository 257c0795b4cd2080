"""Faults that leave nodes with outdated readings of the wall clocks of others."""

import random
from typing import Final

from ..env.clock import S
from ..env.sampling import pick
from ..world import Host
from .injector import Injector, Undo, fault, request

DAY_NS: Final = 86_400 * S


def _followers(injector: Injector) -> list[Host]:
    """Return the running voters other than the leader, or an empty list if there is no leader."""
    if (leader := injector.leader()) is None:
        return []
    voters = leader.raft.configuration.voters
    return [host for host in injector.running() if host is not leader and host.id in voters]


@fault("wrong-in-turn", (10_000, 15_000))
def _wrong_in_turn(injector: Injector, rng: random.Random) -> Undo | None:
    """The wall clocks of a minority are a day ahead until they are isolated. Seconds later, another one is ahead."""
    followers = sorted(_followers(injector), key=lambda _: rng.random())
    if len(followers) < 2:
        return None
    world, minority = injector.world, followers[: len(followers) // 2]
    ends: list[Undo] = []
    is_active = True

    async def be_ahead(hosts: list[Host]) -> None:
        clocks = [host.clock for host in hosts]
        for host in hosts:
            host.shift_clock(DAY_NS)
        await world.sleep(1 + 2 * rng.random())
        for clock in clocks:
            clock.wall_offset_ns -= DAY_NS

    async def play() -> None:
        await be_ahead(minority)
        if is_active:
            ends.extend(map(injector.isolate, minority))
            await world.sleep(3.5 + rng.random())
            await be_ahead([followers[-1]])

    def undo() -> None:
        nonlocal is_active
        is_active = False
        for end in ends:
            end()

    _ = world.task(play())
    return undo


@fault("comeback", (10_000, 30_000))
def _comeback(injector: Injector, rng: random.Random) -> Undo | None:
    """A follower is suspended for long, and asks for the leadership as soon as it continues."""
    if not (followers := [host for host in _followers(injector) if not host.gate.paused]):
        return None
    host = pick(rng, followers)
    gate = host.gate
    gate.pause()

    async def take_over() -> None:
        for _ in range(5):
            await injector.world.sleep(0.5)
            if injector.stopped or not host.up or host.role == "leader":
                return
            request(host, lambda: host.running.transfer(host.id, timeout_s=2))

    def undo() -> None:
        gate.resume()
        _ = injector.world.task(take_over())

    return undo
