"""Each kind of edit, in each situation, has the outcome that the table in the guide gives."""

import pytest

from tests.classes.upgrades.deployment import SITUATIONS, Deployment, history
from tests.classes.upgrades.edits import EDITS, PAID, Edit
from tests.classes.upgrades.guide import documented

pytestmark = pytest.mark.release

SEAT = "@dataclass(frozen=True)\nclass Seat:\n    row: int\n    hall: str\n"
CASES = [(name, record, how) for name, edit in EDITS.items() for record in edit.records for how in SITUATIONS]


def test_guide_lists_all_edits():
    assert {name: list(row) for name, row in documented().items()} == {key: list(SITUATIONS) for key in EDITS}


@pytest.mark.parametrize(("name", "record", "how"), CASES)
# `test_transactional_edits.py` tries each edit in each situation.
def test_edit_has_documented_outcome(name, record, how):
    assert SITUATIONS[how](EDITS[name].releases(record)) == documented()[name][how]


@pytest.mark.parametrize("how", list(SITUATIONS))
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
        "FEE = 100\n": "FEE = 100\n" + SEAT,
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


def test_keys_of_a_defaultdict_with_a_default_value_are_not_merged():
    with_keys = {
        "FEE = 100\n": "FEE = 100\nfrom collections import defaultdict\n" + SEAT,
        "    calls: int\n": "    calls: int\n    taken: dict[str, dict[Seat, int]]\n",
        "        self.calls += 1\n": "        self.taken.setdefault('', defaultdict(int))[Seat(1, guest)] += 0\n",
    }
    edit = Edit({"    hall: str\n": "    hall: str = field(compare=False)\n"}, earlier=with_keys)
    assert SITUATIONS["clean stop"](edit.releases("dataclass")[1:]) == "refused"


def test_records_as_keys_do_not_restrict_edits_of_other_attributes():
    reply = "@dataclass\nclass Reply:\n    replies: 'list[Reply]'\n@dataclass\nclass Post:\n    replies: 'list[Reply]' # post\n"
    with_keys = {
        "FEE = 100\n": "FEE = 100\n" + SEAT + reply,
        "    calls: int\n": "    calls: int\n    taken: set[Seat]\n    posts: list[Post]\n",
        "        self.calls += 1\n": "        self.posts.append(Post([Reply([Reply([])])]))\n",
    }
    edit = Edit({"'list[Reply]' # post": "'list[Post]'", "Reply([Reply(": "Post([Post("}, earlier=with_keys)
    disks, acknowledged = history(edit.releases("dataclass")[1:2], "stop")
    cluster = Deployment(disks)

    async def scenario(world):
        await cluster.start(edit.releases("dataclass")[2], 1, 2, 3)
        assert await cluster.view(1) == acknowledged

    cluster.world.run(scenario)
