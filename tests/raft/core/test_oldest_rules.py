"""A leader appends nothing below the oldest feature level (docs/design/rules.md#the-oldest-level)."""

from __future__ import annotations

import pytest

from totora.rules import OLDEST_RULES, RULES
from totora.version_numbers import library_of

from .cluster import Cluster


@pytest.mark.parametrize("has_old_log", [False, True])
@pytest.mark.parametrize(
    ("machine_versions", "migrates_alone", "required"),
    [
        pytest.param({}, False, 0, id="plain log"),
        pytest.param({1: 1, 2: 1, 3: 1}, False, OLDEST_RULES, id="state machine"),
        pytest.param({1: 1, 2: 1}, True, OLDEST_RULES, id="the leader executes, and a member has no machine"),
    ],
)
def test_new_entries_have_the_oldest_level(
    has_old_log: bool, machine_versions: dict[int, int], migrates_alone: bool, required: int
) -> None:
    old = [1, 1] if has_old_log else []
    c = Cluster(
        3,
        logs=dict.fromkeys((1, 2, 3), old) if old else None,
        machine_versions=machine_versions,
        migrates_alone=migrates_alone,
        rules=dict.fromkeys((1, 2, 3), RULES),
    )
    for node in c.nodes.values():
        node.state.oldest_rules = OLDEST_RULES
    c.elect(1)
    c.propose(1, b"x")
    new = c.log(1)[len(old) :]
    assert len(new) >= 2
    assert all(batch.rules >= OLDEST_RULES for batch in new)
    assert {library_of(batch.machine_version) for batch in new} == {required}
