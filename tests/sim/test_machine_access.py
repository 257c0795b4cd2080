"""A run fails if a node touches its stored machine from the event loop."""

import pytest

from tests.machinery import probe
from tests.sqlite.machines import Anything
from totora import SqliteMachine, command
from totora.sim import World

pytestmark = pytest.mark.slow


class Applied(Anything):
    def apply(self, command: str) -> None: ...

    def query(self, query: str) -> None: ...


class Recorded(SqliteMachine):
    @command
    def add(self) -> None: ...


@pytest.mark.parametrize(
    ("machine", "touch"),
    [
        (Applied, lambda data: data.applied_index()),
        (Applied, lambda data: data.use_rules(1)),
        (Applied, lambda data: data.run_query("")),
        (Recorded, lambda data: data._store),
    ],
    ids=["method", "hook", "query", "store"],
)
def test_access_is_allowed_only_in_a_job(machine, touch):
    reached = []

    async def scenario(world):
        await world.start_all()
        local = probe.replica((await world.elected()).running).context.local
        local.stored_state.thread.call(lambda: touch(local.data))
        await world.sleep(1)
        reached.append(True)
        local.data._rules = 0
        touch(local.data)
        await world.sleep(1)

    with pytest.raises(AssertionError, match="outside of the jobs of its thread"):
        World(1, size=1, machine=machine).run(scenario)
    assert reached
