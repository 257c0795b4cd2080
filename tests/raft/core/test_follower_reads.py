"""A follower's request for a read index confirms the leader. The specification checks every step of these tests."""

import pytest

from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.trace.spec.specification import Specification, Violation
lazy from tests.mutants.catalogue import BUGS

from .changes import ask, wanted
from .cluster import Cluster, chosen


def elected_cluster(size=3, joiners=0, tamper=lambda record: None):
    specification = Specification(range(1, size + 1))

    def check(record):
        tamper(record)
        specification.check(record)

    c = Cluster(size, is_founded=True, joiners=joiners, record=check)
    c.elect(1)
    c.advance(150)
    return c


def answer_at_once(c, sender, *, leader=1, term=None):
    """Let a request arrive, and return the read index that it gets in the same step, or None."""
    term = c.nodes[leader].current_term if term is None else term
    effects = c.step(leader, ev.ReadRequested((sender, c.key()[1]), term=term))
    return next((each.read_index for each in chosen(effects, fx.ReadReady)), None)


def test_request_confirms_only_with_a_majority():
    for size in (2, 3, 4, 5):
        c = elected_cluster(size)
        assert answer_at_once(c, 2) == (1 if size <= 3 else None)
        assert bool(c.messages) == (size > 3)
        c.deliver()
        assert len(c.found(1, fx.ReadReady)) == 1


def test_request_confirms_only_the_term_that_it_names():
    c = elected_cluster()
    c.elect(2)
    assert [answer_at_once(c, 3, leader=2, term=term) for term in range(4)] == [None, None, 2, None]
    c.deliver()
    assert len(c.found(2, fx.ReadReady)) == 4


def test_request_waits_for_the_first_commit_of_the_leader():
    c = elected_cluster()
    c.propose(1, b"x")
    c.deliver()
    c.crash(1)
    c.elect(2, quietly=True)
    assert answer_at_once(c, 3, leader=2) is None
    c.deliver()
    assert [each.read_index for each in c.found(2, fx.ReadReady)] == [3]


def test_request_waits_for_an_upgrade():
    c = elected_cluster()
    c.propose(1, b"x")
    c.leader(1).upgrade_index = 2
    assert answer_at_once(c, 2) is None
    c.deliver()
    assert answer_at_once(c, 2) == 2


def test_request_confirms_no_other_read():
    c = elected_cluster()
    c.read(1)
    assert answer_at_once(c, 2) == 1
    assert len(c.found(1, fx.ReadReady)) == 1


@pytest.mark.parametrize(
    ("removed", "expected"),
    [
        (3, {("", "123"): {2, 3}, ("123", "124"): {2}, ("", "124"): {2, 4}}),
        (1, {("", "123"): {2, 3}, ("123", "234"): set(), ("", "234"): set()}),
    ],
)
def test_request_needs_both_majorities_while_a_voter_is_replaced(removed, expected):
    """Node 4 is a learner at first. A leader that removes itself does not count among the new voters."""
    c, confirming = elected_cluster(joiners=1), {}
    ask(c, [wanted(4)], [removed])
    while c.role(1) == "leader" and len(confirming) < len(expected):
        configuration = c.nodes[1].configuration
        shape = tuple(
            "".join(map(str, sorted(ids))) for ids in (configuration.voters_old, configuration.voters)
        )
        if configuration.member(4) is not None and shape not in confirming:
            confirming[shape] = {id for id in (2, 3, 4) if answer_at_once(c, id)}
        if not c.messages:
            c.tick(1)
        c.hand_over(c.messages.pop(0))
    assert confirming == expected


def test_read_index_that_overtakes_its_entry_commits_it_on_arrival():
    c = elected_cluster()
    c.hold(2)
    c.propose(1, b"x")
    c.deliver(lambda e: e.to != 2)
    c.step(2, ev.CommitLearned(1, 1, answer_at_once(c, 2), is_read_index=True))
    assert c.nodes[2].commit_index == 1
    c.deliver(lambda e: e.to == 2)
    assert c.nodes[2].commit_index == 2


@pytest.mark.parametrize("is_replaced", [False, True])
def test_specification_accepts_a_late_request_but_no_older_index(is_replaced):
    missing = 0

    def tamper(record):
        if getattr(record, "reads", None):
            record.reads = [(key, index - missing) for key, index in record.reads]

    c = elected_cluster(tamper=tamper)
    c.propose(1, b"x")
    c.deliver()
    if is_replaced:
        c.partition([1], [2, 3])
        c.elect(3)
        assert c.committed_index == 3
    assert answer_at_once(c, 2) == 2
    missing = 1
    with pytest.raises(Violation, match="confirms a read at 1"):
        answer_at_once(c, 2)


def test_specification_accepts_a_read_whose_first_copy_a_candidate_has_refused():
    """As the leader of an earlier term, the candidate has sent more rounds than it will need after its election."""
    c = elected_cluster()
    for _ in range(10):
        c.read(1)
        c.deliver()
    c.elect(2)
    c.partition([2], [1, 3])
    c.now += c.settings.election_min_ns
    c.tick(1)
    while c.role(1) != "candidate":
        c.hand_over(c.messages.pop(0))
    request, answered = ev.ReadRequested((3, c.key()[1])), len(c.found(1, fx.ReadReady))
    c.step(1, request)
    c.deliver()
    c.step(1, request)
    c.deliver()
    assert len(c.found(1, fx.ReadReady)) == answered + 1


@pytest.mark.parametrize(
    "name",
    [
        "request_confirms_without_a_majority",
        "request_of_another_term_confirms",
        "request_confirms_before_the_no_op",
    ],
)
def test_specification_notices_a_missing_condition(name):
    (scenario,) = BUGS[name].tests
    with BUGS[name].insert(), pytest.raises(Violation, match="confirms a read"):
        globals()[scenario]()
