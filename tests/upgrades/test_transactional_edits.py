"""An edit of a transactional class has the same outcome as that of a plain one, or the one in its own table in the guide."""

import pytest

from tests.levels import by_level
from tests.upgrades.deployment import SITUATIONS
from tests.upgrades.edits import EDITS
from tests.upgrades.guide import documented
from tests.upgrades.transactional_edits import OWN_EDITS, transactional

TITLE = "edit of a transactional class"
NO_PREPARE = "add a `prepare()` that changes the state"
"""Such a class cannot be defined."""

COMMON = [
    (name, record, how)
    for name, edit in EDITS.items()
    for record in edit.records
    for how in SITUATIONS
    if name != NO_PREPARE
]
OWN = [(name, how) for name in OWN_EDITS for how in SITUATIONS]


def test_guide_lists_all_own_edits():
    listed = {name: list(row) for name, row in documented(TITLE).items()}
    assert listed == {name: list(SITUATIONS) for name in OWN_EDITS}


@pytest.mark.parametrize(("name", "record", "how"), COMMON[:: by_level(quick=47, ci=1)])
def test_edit_has_the_outcome_of_a_plain_class(name, record, how):
    releases = tuple(map(transactional, EDITS[name].releases(record)))
    assert SITUATIONS[how](releases) == documented()[name][how]


@pytest.mark.parametrize(("name", "how"), OWN[:: by_level(quick=7, ci=1)])
def test_own_edit_has_documented_outcome(name, how):
    assert SITUATIONS[how](OWN_EDITS[name]) == documented(TITLE)[name][how]
