"""Real nodes in this process, which passes for a worker on the host of node 1."""

from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from totora import Client, Node, Settings
from totora.sqlite import SqlDatabase
from totora.sqlite.connections.local import confirmer, freshness, node_socket, pool, reader, route


@contextmanager
def running_host(folder, count=1, kind=SqlDatabase):
    """No confirmation expires or is late. `local` has the statements that were answered without the leader."""
    local, answer_locally = [], route._answer

    def noting(connection, sql, **options):
        answer = answer_locally(connection, sql, **options)
        local.extend([sql.text] if answer else [])
        return answer

    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        patch.setenv("TOTORA_LOCAL_DATA", str(folder / "1"))
        patch.setattr(route, "_answer", noting)
        patch.setattr(reader, "PROCESS", b"another one")
        patch.setattr(freshness, "VALID_NS", 10**15)
        patch.setattr(node_socket, "ANSWER_S", HANG_S)
        patch.setattr(confirmer, "CONFIRM_S", HANG_S)
        patch.setattr(pool, "PAUSE_NS", 0)
        patch.setattr(pool, "WATCH_S", 0.01)
        patch.setattr(pool.POOL, "_logged", set())
        addresses, settings = free_addresses(count), Settings(**TIMEOUTS)
        nodes = {
            id: stack.enter_context(
                Node(id, addresses, machine=kind(), data_dir=folder / str(id), settings=settings)
            )
            for id in addresses
        }
        stack.callback(eventually_in_thread, "all readers are closed", lambda: not pool.POOL._is_watching)
        stack.callback(pool.POOL.disconnect)
        # With several nodes, the client does not depend on node 1.
        others = {id: address for id, address in addresses.items() if id > 1} or addresses
        stack.enter_context(Client(others, machine=(database := kind()), settings=settings))
        yield SimpleNamespace(nodes=nodes, database=database, local=local, data=folder / "1")


def begin_request(db, *, uses_snapshots=False):
    request = freshness.Request(uses_snapshots)
    db.follow_requests(lambda: request)
