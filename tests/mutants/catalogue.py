"""All seeded bugs, by area and by name.

Importing this module fails as soon as one bug names a class or a function that was renamed. So tests outside of this
folder import it lazily, and can still be collected then.
"""

from typing import Final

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

__all__ = ["AREAS", "BUGS"]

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
