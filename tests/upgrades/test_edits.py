"""Each kind of edit, in each situation, has the outcome that the table in the guide gives."""

import pytest

from tests.levels import by_level
from tests.upgrades.deployment import SITUATIONS
from tests.upgrades.edits import EDITS, PAID, Edit
from tests.upgrades.guide import documented

CASES = [(name, record, how) for name, edit in EDITS.items() for record in edit.records for how in SITUATIONS]


def test_guide_lists_all_edits():
    assert {name: list(row) for name, row in documented().items()} == {key: list(SITUATIONS) for key in EDITS}


@pytest.mark.parametrize(("name", "record", "how"), CASES[:: by_level(quick=13, ci=1)])
def test_edit_has_documented_outcome(name, record, how):
    assert SITUATIONS[how](EDITS[name].releases(record)) == documented()[name][how]


@pytest.mark.parametrize("how", by_level(quick=["clean stop"], ci=list(SITUATIONS)))
def test_state_with_cycles(how):
    cycles = {
        PAID: PAID + '    table: "dict[int, Row] | None" = None\n',
        "        return row\n": "        row.table = self.rows\n",
        "in self.rows.items()": "in self.rows[1].table.items()",
    }
    old = Edit(cycles).releases("dataclass")[-1]
    outcome = SITUATIONS[how]((old, old.replace("FEE = 100", "FEE = 200")))
    assert outcome == documented()["change a constant that a command uses"][how]
