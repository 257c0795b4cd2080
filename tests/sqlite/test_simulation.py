"""`SqliteMachine` passes the check for stored machines, and simulated crashes that lose its last transactions."""

from itertools import count

import pytest
from msgspec import Struct

from tests.sqlite.shop import Ledger, PricedLedger
from totora import CommandFailed, Settings, evolved
from totora.sim import Cluster, check_stored_machine

pytestmark = pytest.mark.slow

ROWS = "SELECT id, name FROM rows ORDER BY id"


@pytest.mark.parametrize("kind", [Ledger, PricedLedger])
def test_check_for_stored_machines_passes(kind):
    check_stored_machine(kind, ["a", "bad", "b", "c"], [ROWS])


@pytest.mark.parametrize("seed", range(2))
def test_acknowledged_commands_take_effect_once_in_spite_of_faults(seed):
    numbers = count()
    acknowledged = {}

    def work():
        number = next(numbers)
        name = f"{'bad' if number % 7 == 6 else 'row'} {number} {'x' * 100}"
        try:
            acknowledged[cluster.apply(name, within=3)] = name
        except CommandFailed:
            assert name.startswith("bad")

    with Cluster(3, machine=PricedLedger, seed=seed, settings=Settings(snapshot_bytes=2 << 10)) as cluster:
        cluster.start().chaos(10, work=work)
        cluster.lose_power(*cluster.ids).start().settle()
        rows, *others = (cluster.query(ROWS, at=id) for id in cluster.ids)
    assert others == [rows, rows]
    assert len(acknowledged) > 5
    assert acknowledged.items() <= dict(rows).items()
    assert len({name for _, name in rows}) == len(rows)
    assert not [name for _, name in rows if name.startswith("bad")]


def test_command_gets_a_field_in_a_rolling_upgrade():
    class Add(Struct):
        name: str

    @evolved(added={"note": 2})
    class AddWithNote(Struct):
        name: str
        note: str = ""

    def release_with(command_type):
        def apply(self, command):
            return command.name

        apply.__annotations__ = {"command": command_type, "return": str}
        return type("Ledger", (Ledger,), {"apply": apply})

    AddWithNote.__name__ = AddWithNote.__qualname__ = "Add"
    release = release_with(Add)
    with Cluster(3, machine=lambda: release()) as cluster:  # noqa: PLW0108 - it is assigned again.
        cluster.start()
        release = release_with(AddWithNote)
        assert cluster.restart(3).settle().apply(Add("a"), at=1) == "a"
        cluster.settle()
