"""Lets the command `migrate` wait longer for the write lock than a request.

It may have to wait for the migrations of another process. And Django records a migration that is reversed or not atomic
only after its commit. The writers that have queued meanwhile come first, and may wait for the copy of a large WAL. If the
record failed, the next `migrate` would run that migration again.
"""

# pyright: basic

from typing import Any, Final
from weakref import WeakKeyDictionary

from django.db import connections

from ..sqlite.connections.client.connection import Connection

TIMEOUT_MS: Final = 600_000

_usual_timeouts_ms: Final = WeakKeyDictionary[Connection, int]()


def before_migrate(using: str, **_: Any) -> None:
    """Raise the connection's timeout to at least `TIMEOUT_MS`, until `after_migrate` restores it.

    Django calls both functions for each app, and for databases of any engine.
    """
    connection = connections[using].connection
    if isinstance(connection, Connection) and connection not in _usual_timeouts_ms:
        (usual_ms,) = connection.execute("PRAGMA busy_timeout").fetchone()
        _usual_timeouts_ms[connection] = usual_ms
        connection.execute(f"PRAGMA busy_timeout = {max(usual_ms, TIMEOUT_MS)}")


def after_migrate(using: str, **_: Any) -> None:
    connection = connections[using].connection
    if connection in _usual_timeouts_ms:
        connection.execute(f"PRAGMA busy_timeout = {_usual_timeouts_ms.pop(connection)}")
