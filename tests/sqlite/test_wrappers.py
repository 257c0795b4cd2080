"""A node treats a wrapper that has the same attributes like the `SqliteMachine` in it."""

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.sqlite.shop import Ledger
from totora import Node, RaftError, Settings
from totora.state.stored.hooks import HOOKS

pytestmark = pytest.mark.slow

ENDLESS = "WITH RECURSIVE up(n) AS (SELECT 1 UNION ALL SELECT n FROM up) SELECT count(*) FROM up"


class Wrapper:
    def __init__(self, machine):
        self._machine = machine
        # A node refuses a method of a protocol that comes only from `__getattr__`.
        names = [name for name in (*HOOKS, "use_version") if hasattr(machine, name)]
        vars(self).update({name: getattr(machine, name) for name in names})

    def applied_index(self):
        return self._machine.applied_index()

    def apply(self, name: str, index: int) -> int:
        return self._machine.apply(name, index)

    def query(self, sql: str) -> list[tuple]:
        return self._machine.query(sql)

    def __getattr__(self, name):
        return getattr(self._machine, name)


def test_endless_query_of_a_wrapped_machine_is_interrupted(tmp_path):
    async def scenario():
        settings = Settings(request_timeout_s=HANG_S)
        machine = Wrapper(Ledger())
        async with Node(1, free_addresses(1), machine=machine, data_dir=tmp_path, settings=settings) as node:
            await node.apply("a")
            with pytest.raises(RaftError):
                await node.query(ENDLESS, timeout_s=0.1)
            assert await node.apply("b") == 2

    run(scenario())
