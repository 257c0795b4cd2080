"""Prepared clusters, and the answers of their steps, for several test files."""

from totora.config import Settings
from totora.raft.core import effects as fx
from totora.raft.core.effects import Refused

from .changes import in_force
from .cluster import Cluster


def elected_cluster(size: int = 3) -> Cluster:
    c = Cluster(size, is_founded=True)
    c.elect(1)
    return c


def answers(effects: list[fx.Effect]) -> list[fx.Effect]:
    return [effect for effect in effects if isinstance(effect, fx.Append | Refused)]


def redeployed(*, hold: bool = False) -> Cluster:
    """Return a cluster at version 1 and rules 1, whose servers were all restarted with version 2. Server 1 leads.

    Without a hold, version 2 has migrations. With one, it has none, and the servers also know rules 2.
    """
    ones = dict.fromkeys((1, 2, 3), 1)
    c = Cluster(
        3,
        settings=Settings(hold=hold),
        machine_versions=ones,
        migration_versions=() if hold else (2,),
        rules=ones,
    )
    c.elect(1)
    c.advance(150)
    for id in ones:
        c.crash(id)
    for id in ones:
        c.machine_versions[id], c.rules[id] = 2, 2 if hold else 1
        c.restart(id)
    c.elect(1)
    c.advance(150)
    assert in_force(c) == {1}
    return c
