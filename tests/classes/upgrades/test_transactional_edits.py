"""An edit of a transactional class has the same outcome as that of a plain one, or the one in its own table in the guide."""

import pytest

from tests.classes.upgrades.deployment import SITUATIONS
from tests.classes.upgrades.edits import EDITS
from tests.classes.upgrades.guide import documented
from tests.classes.upgrades.transactional_edits import OWN_EDITS, transactional

TITLE = "edit of a transactional class"
NO_PREPARE = "add a `prepare()` that changes the state"
"""Such a class cannot be defined."""

EDITED = [(name, record) for name, edit in EDITS.items() for record in edit.records if name != NO_PREPARE]
COMMON = [(*edit, how) for at, edit in enumerate(EDITED) for how in list(SITUATIONS)[at % 3 :: 3]]
"""Two situations for each.

`test_edits` has all for execution on every node, and `tests.classes.deploys` for commands that run once.
"""
OWN = [(name, how) for name in OWN_EDITS for how in SITUATIONS]


def test_guide_lists_all_own_edits():
    listed = {name: list(row) for name, row in documented(TITLE).items()}
    assert listed == {name: list(SITUATIONS) for name in OWN_EDITS}


def expected(outcome, execute_on):
    return "kept" if outcome == "detected" and execute_on == "leader" else outcome


def in_both_ways(cases):
    return [(*case, way) for case in cases for way in ("all", "leader")]


@pytest.mark.release
@pytest.mark.parametrize(("name", "record", "how", "execute_on"), in_both_ways(COMMON))
def test_edit_has_the_outcome_of_a_plain_class(name, record, how, execute_on):
    releases = tuple(map(transactional, EDITS[name].releases(record)))
    if name == "remove a field with `removed=`" and execute_on == "leader":  # New rows lack it on all nodes.
        releases = tuple(each.replace('read(row, "paid")', 'price(read(row, "seats"))') for each in releases)
    assert SITUATIONS[how](releases, execute_on) == expected(
        documented(execute_on=execute_on)[name][how], execute_on
    )


@pytest.mark.release
@pytest.mark.parametrize(("name", "how", "execute_on"), in_both_ways(OWN))
def test_own_edit_has_documented_outcome(name, how, execute_on):
    # By default, commands run once as soon as the program allows it.
    outcome = SITUATIONS[how](OWN_EDITS[name], "all" if execute_on == "all" else None)
    assert outcome == expected(documented(TITLE, execute_on)[name][how], execute_on)
