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


@pytest.mark.parametrize("is_set", [False, True])
@pytest.mark.parametrize(("hall", "outcome"), [("guest", "refused"), ("'main'", "kept")])
@pytest.mark.parametrize(
    "edit",
    [
        {"    hall: str\n": "    hall: str = field(compare=False)\n"},
        {
            "    hall: str\n": "",
            ", hall=HALL": "",
            "@dataclass(f": "@evolved(removed={'hall': 2})\n@dataclass(f",
        },
    ],
    ids=["compare=False", "removed"],
)
def test_edit_that_merges_keys_is_refused(edit, hall, outcome, is_set):
    seat = "Seat(row=1, hall=HALL)"
    with_keys = {
        "FEE = 100\n": "FEE = 100\n\n@dataclass(frozen=True)\nclass Seat:\n    row: int\n    hall: str\n",
        "    calls: int\n": f"    calls: int\n    taken: {'list[set[Seat]]' if is_set else 'dict[Seat, str]'}\n",
        "        self.calls += 1\n": "        "
        + (
            f"self.taken[:] = [set([{seat}]).union(*self.taken)]\n"
            if is_set
            else f"self.taken[{seat}] = guest\n"
        ),
    }
    releases = Edit(edit, earlier=with_keys).releases("dataclass")[1:]
    assert SITUATIONS["clean stop"](tuple(each.replace("HALL", hall) for each in releases)) == outcome
