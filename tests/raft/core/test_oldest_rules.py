"""A leader appends nothing below the oldest feature level (docs/design/rules.md#the-oldest-level)."""

import pytest

from totora.config import Settings
from totora.raft.core.batch import Kind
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
        oldest_rules=OLDEST_RULES,
    )
    c.elect(1)
    c.propose(1, b"x")
    new = c.log(1)[len(old) :]
    assert len(new) >= 2
    assert all(batch.rules >= OLDEST_RULES for batch in new)
    assert {library_of(batch.machine_version) for batch in new} == {required}


@pytest.mark.parametrize("hold", [False, True])
def test_new_cluster_appends_nothing_below_the_oldest_level(hold: bool) -> None:
    """The core does not rely on the handshake, which refuses server 3."""
    c = Cluster(3, settings=Settings(hold=hold), rules={1: RULES, 2: RULES, 3: 0}, oldest_rules=OLDEST_RULES)
    c.elect(1)
    c.advance(150)
    c.propose(1, b"x")
    assert c.log(1)[-1].kind == Kind.ENTRIES
    assert {each.rules for each in c.log(1)} == {OLDEST_RULES}


@pytest.mark.parametrize("hold", [False, True])
@pytest.mark.parametrize("upgraded", [(1, 2), (1, 2, 3)], ids=["one is down", "all run"])
@pytest.mark.parametrize("former", [0, OLDEST_RULES - 1])
def test_leader_continues_an_old_log_at_the_oldest_level(
    former: int, upgraded: tuple[int, ...], hold: bool
) -> None:
    """The uncommitted entries of that log keep their level, and are committed."""
    ids = 1, 2, 3
    c = Cluster(
        3,
        settings=Settings(hold=hold),
        machine_versions=dict.fromkeys(ids, 1),
        rules=dict.fromkeys(ids, former),
    )
    c.elect(1)
    c.advance(150)
    c.crash(2)
    c.crash(3)
    c.propose(1, b"uncommitted")
    old = list(c.log(1))
    assert c.nodes[1].state.commit_index < old[-1].last_index
    c.crash(1)

    c.oldest_rules = OLDEST_RULES
    for id in upgraded:
        c.rules[id] = RULES
        c.restart(id)
    c.elect(1)
    c.advance(150)
    c.propose(1, b"x")
    c.advance(150)
    assert c.log(2)[: len(old)] == old
    assert {each.rules for each in old} == {former}
    new = c.log(2)[len(old) :]
    assert new[-1].kind == Kind.ENTRIES
    assert min(each.rules for each in new) >= OLDEST_RULES
    assert {library_of(each.machine_version) for each in new} == {OLDEST_RULES}
    assert c.nodes[2].state.commit_index == c.log(1)[-1].last_index
