"""Random membership changes as a kind of fault."""

import random
from functools import partial

from ...raft.core.configuration import Change, Configuration, Wanted
from ...types import NodeId
from ..env.sampling import pick
from .injector import Injector, Undo, fault, request

TIMEOUT_S = 30


def may_be_lost(injector: Injector, id: NodeId) -> bool:
    """Whether a majority of the voters keeps its disks if this node loses its own, in every configuration that a node may use."""
    lost = injector.lost | {id}
    sets = [frozenset(injector.world.nodes)]
    for host in injector.running():
        configuration = host.raft.configuration
        sets += [configuration.voters, configuration.voters_old, configuration.outcome().voters]
    return all(2 * len(voters & lost) < len(voters) for voters in sets if voters)


def is_majority_lost(injector: Injector) -> bool:
    """Whether too many voters of the latest configuration have lost their disks, so that only an operator can help."""
    configuration = max(
        (host.raft.configuration for host in injector.running()), key=lambda each: each.version
    )
    sets = configuration.voters, configuration.voters_old
    return any(2 * len(voters & injector.lost) >= len(voters) for voters in sets if voters)


@fault("members", (50, 3_000), weight=5)
def _members(injector: Injector, rng: random.Random) -> Undo | None:
    """Members are added, promoted, demoted, removed or replaced, sometimes several at once.

    The leader may lose power meanwhile.
    """
    configured = [host for host in injector.running() if host.raft.configuration.voters]
    if not configured:
        return None
    _restart_removed(injector)
    host = pick(rng, configured)
    change = _random_change(injector, host.raft.configuration, rng)
    if change is None:
        return None
    request(host, partial(host.running._started().requests.change, change, TIMEOUT_S))
    leader = injector.leader()
    if leader is None or rng.random() < 0.7:
        return lambda: None
    leader.lose_power_after(int(rng.random() * 10))

    def undo() -> None:
        leader.cancel_power_loss()
        injector.start(leader)

    return undo


def _restart_removed(injector: Injector) -> None:
    """Restart nodes that have lost their disks and are no longer members, as new nodes with their old IDs."""
    others = injector.hosts()
    if not all(host.up for host in others):
        # A node that is down may have a later configuration, so it is not certain which nodes are still members.
        return
    for id in sorted(injector.lost):
        host = injector.world.hosts[id]
        if not host.gate.paused and all(other.raft.configuration.member(id) is None for other in others):
            if host.up:
                host.kill()
            host.wipe()
            host.joins = True
            injector.lost.discard(id)
            injector.start(host)


def _random_change(injector: Injector, configuration: Configuration, rng: random.Random) -> Change | None:
    """Choose a membership change, which may be invalid. Returns None if it would leave no majority with disks."""

    def one_of(ids: list[NodeId]) -> list[NodeId]:
        return [pick(rng, ids)] if ids else []

    def new(ids: list[NodeId]) -> tuple[Wanted, ...]:
        voter = rng.random() < 0.8
        return tuple(Wanted(id, *injector.world.addresses[id], voter) for id in ids)

    members = [member.id for member in configuration.members]
    voters = sorted(configuration.voters)
    learners = [id for id in members if not configuration.is_voter(id)]
    others = [id for id in injector.world.addresses if id not in members and id not in injector.lost]
    dead = [id for id in voters if id in injector.lost]
    add: tuple[Wanted, ...] = ()
    remove: list[NodeId] = []
    kind = rng.random()
    if kind < 0.3:
        add = new(one_of(others))
    elif kind < 0.4:
        add = tuple(map(Wanted, one_of(learners or voters)))
    elif kind < 0.5:
        add = tuple(Wanted(id, voter=False) for id in one_of(voters))
    elif kind < 0.65:
        remove = one_of(dead or members)
    elif kind < 0.9:
        add, remove = new(one_of(others)), one_of(dead or voters)
    else:
        add = new([id for id in others if rng.random() < 0.5])
        remove = [id for id in members if rng.random() < 0.4]
    change = Change(add, tuple(remove), configuration.version)
    if configuration.is_changing or configuration.refusal(change) is not None:
        # This change cannot cost the majority: the leader refuses it, or it is already part of the change in progress.
        return change
    after = configuration.begun(change).outcome().voters
    return change if 2 * len(after & injector.lost) < len(after) else None
