"""Requests membership changes and upgrades in a test cluster."""

from collections.abc import Iterable

from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.configuration import Change, Wanted

from .cluster import Cluster


def wanted(id: int, *, voter: bool = True) -> Wanted:
    return Wanted(id, "host", id, voter)


def ask(
    c: Cluster,
    add: Iterable[Wanted] = (),
    remove: Iterable[int] = (),
    *,
    id: int = 1,
    basis: int | None = None,
    number: int = 1,
) -> list[fx.Effect]:
    basis = c.nodes[id].configuration.version if basis is None else basis
    return c.step(id, ev.ChangeRequested(("test", number), Change(tuple(add), tuple(remove), basis)))


def upgraded(c: Cluster, *ids: int, version: int = 2) -> None:
    """Restart these servers, one after the other, with a newer version of the state machine."""
    for id in ids:
        c.crash(id)
        c.machine_versions[id] = version
        c.restart(id)
        c.until_leader(within_ms=2_000)
        c.advance(300)


def in_force(c: Cluster) -> set[int]:
    """Return the committed versions that the running servers have."""
    return {node.log.summary.settled_version for id, node in c.nodes.items() if id not in c.down}
