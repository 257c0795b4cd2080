"""Seeded bugs: small mistakes that a Raft library can have, inserted into this one (docs/design/testing.md).

    with planted("log_not_compared"):
        report = simulate(Plan(seed=13, seconds=20))

Each bug replaces a few lines of source text. `BUGS` lists them.
"""

from contextlib import AbstractContextManager
from typing import Final

from .bug import Bug
from .bugs import (
    deferred_keys,
    dictionary,
    disk_space,
    effects,
    elections,
    executors,
    holding,
    leadership,
    leases,
    local_reads,
    machine_versions,
    members,
    overload,
    progress,
    reads,
    releases,
    repairs,
    replication,
    results,
    sessions,
    snapshots,
    sources,
    sqlite_connections,
    sqlite_methods,
    storage,
    stored,
    timers,
    transactions,
    transfers,
    undo,
    waiting,
)

__all__ = ["AREAS", "BUGS", "Bug", "seeded_bug"]

AREAS: Final = {
    "elections": elections.BUGS,
    "transfers": transfers.BUGS,
    "leadership": leadership.BUGS,
    "members": members.BUGS,
    "replication": replication.BUGS,
    "reads": reads.BUGS,
    "leases": leases.BUGS,
    "sessions": sessions.BUGS,
    "snapshots": snapshots.BUGS,
    "repairs": repairs.BUGS,
    "sources": sources.BUGS,
    "results": results.BUGS,
    "storage": storage.BUGS,
    "stored": stored.BUGS,
    "disk_space": disk_space.BUGS,
    "executors": executors.BUGS,
    "dictionary": dictionary.BUGS,
    "machine_versions": machine_versions.BUGS,
    "holding": holding.BUGS,
    "sqlite_methods": sqlite_methods.BUGS,
    "sqlite_connections": sqlite_connections.BUGS,
    "local_reads": local_reads.BUGS,
    "waiting": waiting.BUGS,
    "deferred_keys": deferred_keys.BUGS,
    "timers": timers.BUGS,
    "transactions": transactions.BUGS,
    "effects": effects.BUGS,
    "overload": overload.BUGS,
    "progress": progress.BUGS,
    "releases": releases.BUGS,
    "undo": undo.BUGS,
}

BUGS: Final = {bug.name: bug for bugs in AREAS.values() for bug in bugs}


def seeded_bug(name: str) -> AbstractContextManager[None]:
    """Insert the bug into this process while the context is open."""
    return BUGS[name].insert()
