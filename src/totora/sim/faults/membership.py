"""Random membership changes as a kind of fault."""

from __future__ import annotations

import random
from collections.abc import Callable

from ...core.configuration import Change, Configuration, Wanted
from ...types import NodeId
from ..world import Host
from .injector import Injector, fault

__all__ = ["configuration_of", "is_hopeless", "may_be_lost"]

TIMEOUT_S = 30


def configuration_of(host: Host) -> Configuration:
    """The configuration that a running node uses."""
    runtime = host.running._runtime
    assert runtime is not None, "a node that runs was started"
    return runtime._engine.raft.configuration


def may_be_lost(injector: Injector, id: NodeId) -> bool:
    """Whether a majority of the voters keeps its disks if this node loses its own, in every configuration that a node may use."""
    lost = injector.lost | {id}
    sets = [frozenset(injector.world.nodes)]
    for host in injector.world.hosts.values():
        if host.up and host.id not in injector.lost:
            configuration = configuration_of(host)
            sets += [configuration.voters, configuration.voters_old, configuration.outcome().voters]
    return all(2 * len(voters & lost) < len(voters) for voters in sets if voters)


def is_hopeless(injector: Injector) -> bool:
    """Whether too many voters of the latest configuration have lost their disks, so that only an operator can help."""
    up = [host for host in injector.hosts() if host.up]
    configuration = max(map(configuration_of, up), key=lambda each: each.version)
    sets = configuration.voters, configuration.voters_old
    return any(2 * len(voters & injector.lost) >= len(voters) for voters in sets if voters)


@fault("members", (50, 3_000), weight=5)
def _members(injector: Injector, chance: random.Random) -> Callable[[], object] | None:
    """Members are added, promoted, removed or replaced, sometimes several at once. The leader may lose power meanwhile."""
    up = [host for host in injector.hosts() if host.up]
    knowing = [host for host in up if configuration_of(host).voters]
    if not knowing:
        return None
    _revive(injector)
    host = knowing[int(chance.random() * len(knowing))]
    change = _drawn(injector, configuration_of(host), chance)
    runtime = host.running._runtime
    if change is None or runtime is None:
        return None

    def ask() -> None:
        asked = runtime.requests.change(change, TIMEOUT_S)
        asked.add_done_callback(lambda asked: asked.cancelled() or asked.exception())

    host.gate.enter(ask)
    leader = next((host for host in up if host.role == "leader"), None)
    if leader is None or chance.random() < 0.7:
        return lambda: None
    leader.lose_power_after(int(chance.random() * 10))

    def undo() -> None:
        leader.spare_power()
        injector.start(leader)

    return undo


def _revive(injector: Injector) -> None:
    """Restart nodes that have lost their disks and are no longer members, as new nodes with their old IDs."""
    others = injector.hosts()
    if not all(host.up for host in others):
        return  # A node that is down may have a later configuration.
    for id in sorted(injector.lost):
        host = injector.world.hosts[id]
        if not host.gate.paused and all(configuration_of(other).member(id) is None for other in others):
            if host.up:
                host.kill()
            host.wipe()
            host.joins = True
            injector.lost.discard(id)
            injector.start(host)


def _drawn(injector: Injector, configuration: Configuration, chance: random.Random) -> Change | None:
    """A random change, which may be invalid. None: after the change, too many voters would be nodes without their disks."""

    def one_of(ids: list[NodeId]) -> list[NodeId]:
        return [ids[int(chance.random() * len(ids))]] if ids else []

    def new(ids: list[NodeId]) -> tuple[Wanted, ...]:
        voter = chance.random() < 0.8
        return tuple(Wanted(id, *injector.world.addresses[id], voter) for id in ids)

    members = [member.id for member in configuration.members]
    voters = sorted(configuration.voters)
    learners = [id for id in members if not configuration.is_voter(id)]
    others = [id for id in injector.world.addresses if id not in members and id not in injector.lost]
    dead = [id for id in voters if id in injector.lost]
    add: tuple[Wanted, ...] = ()
    remove: list[NodeId] = []
    kind = chance.random()
    if kind < 0.3:
        add = new(one_of(others))
    elif kind < 0.4:
        add = tuple(map(Wanted, one_of(learners or voters)))
    elif kind < 0.65:
        remove = one_of(dead or members)
    elif kind < 0.9:
        add, remove = new(one_of(others)), one_of(dead or voters)
    else:
        add = new([id for id in others if chance.random() < 0.5])
        remove = [id for id in members if chance.random() < 0.4]
    change = Change(add, tuple(remove), configuration.version)
    if configuration.is_changing or configuration.refusal(change) is not None:
        return change  # The leader refuses the change, or it is already part of the one in progress.
    after = configuration.begun(change).outcome().voters
    return change if 2 * len(after & injector.lost) < len(after) else None
