"""Uses a connection of a `SqlDatabase` from a coroutine, also on the event loop of the simulator."""

from contextlib import closing

from sqlalchemy.util import greenlet_spawn

from totora.sqlite.connections.dialect import AsyncConnection


def in_transaction(database, use, **options):
    """Call `use` with a new connection, and commit. The calling thread waits."""
    with closing(database.connect(**options)) as connection, connection:
        return use(connection)


async def in_async_transaction(database, use, **options):
    return await greenlet_spawn(in_transaction, database, use, factory=AsyncConnection, **options)
