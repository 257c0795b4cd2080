"""Tests of the version of totora's rules that applies to a batch (docs/design/rules.md)."""

from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.summary import LogSummary

from .changes import ask, wanted
from .cluster import Cluster


def restarted(c: Cluster, id: int, rules: int) -> None:
    """Restart the server with another release."""
    c.crash(id)
    c.rules[id] = rules
    c.restart(id)
    c.until_leader(within_ms=2_000)
    c.advance(300)


def rules_of_the_next_entry(c: Cluster) -> int:
    leader = c.leaders()[0]
    c.propose(leader, b"x")
    batch = c.log(leader)[-1]
    assert batch.kind == Kind.ENTRIES
    return batch.rules


def elected_cluster(rules: dict[int, int]) -> Cluster:
    c = Cluster(3, rules=rules)
    c.elect(1)
    c.advance(150)
    return c


def test_new_cluster_starts_with_supported_rules() -> None:
    assert {batch.rules for batch in elected_cluster({1: 1, 2: 1, 3: 1}).log(1)} == {1}
    assert {batch.rules for batch in elected_cluster({1: 1, 2: 1, 3: 0}).log(1)} == {0}


def test_rules_activate_when_all_members_support_them() -> None:
    c = elected_cluster({})
    for id in (3, 2):
        restarted(c, id, rules=1)
        assert rules_of_the_next_entry(c) == 0
    restarted(c, 1, rules=1)
    assert rules_of_the_next_entry(c) == 1
    rules = [batch.rules for batch in c.log(1)]
    assert rules == sorted(rules)


def test_rules_stay_while_a_member_is_down() -> None:
    """A new leader that never connected to that member also keeps the rules."""
    c = elected_cluster({1: 1, 2: 1, 3: 1})
    c.crash(1)
    c.until_leader(within_ms=2_000)
    c.advance(300)
    assert rules_of_the_next_entry(c) == 1


def test_down_member_is_not_assumed_to_support_later_rules() -> None:
    c = elected_cluster({1: 0, 2: 0, 3: 0})
    c.crash(3)
    restarted(c, 1, rules=1)
    restarted(c, 2, rules=1)
    assert rules_of_the_next_entry(c) == 0


def test_member_downgrade_lowers_rules() -> None:
    c = elected_cluster({1: 1, 2: 1, 3: 1})
    restarted(c, 2, rules=0)
    assert rules_of_the_next_entry(c) == 0
    restarted(c, 2, rules=1)
    assert rules_of_the_next_entry(c) == 1


def test_learner_must_support_the_rules() -> None:
    c = Cluster(3, joiners=1, rules={1: 1, 2: 1, 3: 1})
    c.elect(1)
    ask(c, [wanted(4, voter=False)])
    c.advance(300)
    assert rules_of_the_next_entry(c) == 0


def test_summary_has_rules_of_last_batch() -> None:
    """This also applies after a truncation, and to a summary decoded from a footer or a snapshot."""
    summary = LogSummary(elected_cluster({}).nodes[1].configuration)
    for index, rules in ((1, 0), (2, 1), (3, 0)):
        summary.append(Batch.build(Kind.NOOP, 1, index, 1, join_payloads([b""]), rules=rules))
        assert (summary.rules, summary.copy().rules) == (rules, rules)
        assert LogSummary.decode(summary.encode()).rules == rules
    summary.truncate_after(2)
    assert summary.rules == 1
    summary.truncate_after(1)
    assert summary.rules == 0
