"""Tests of how a leader appends the effects of calls, and directly after them the calls (docs/appendix/design/execution.md)."""

import pytest

from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core import proposals
from totora.raft.core.batch import Kind, join_payloads
from totora.raft.core.proposals import is_new

from .cluster import Cluster
from .scenarios import answers, elected_cluster, redeployed


def call(number: int, *, session: int = 0, sequence: int = 0, condition=None) -> ev.Proposed:
    return ev.Proposed(("k", number), session, sequence, 1, 0, join_payloads([b"%d" % number]), condition)


def basis(c: Cluster) -> tuple[int, int, int]:
    state = c.nodes[1].state
    return state.current_term, state.log.summary.machine_version, state.log.summary.rules


def offer(c: Cluster, pieces: list[bytes], *calls: ev.Proposed, after: int = 0) -> list[fx.Effect]:
    return answers(c.step(1, ev.EffectsProposed(basis(c), after, pieces, list(calls))))


def content(c: Cluster, id: int = 1) -> list[tuple[int, bytes]]:
    """The batches after the first entry of the leader."""
    return [(batch.kind, batch.only_payload()) for batch in c.log(id)[1:]]


def test_calls_follow_their_effects_directly() -> None:
    c = elected_cluster()
    assert offer(c, [b"a", b"b"], call(1), call(2)) == [
        fx.Append(("k", 1), 4, 4, 1),
        fx.Append(("k", 2), 5, 5, 1),
    ]
    c.advance(150)
    expected = [(Kind.EFFECTS, b"a"), (Kind.EFFECTS, b"b"), (Kind.ENTRIES, b"1"), (Kind.ENTRIES, b"2")]
    assert [content(c, id) for id in c.nodes] == [expected] * 3
    assert c.nodes[1].commit_index == 5


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_later_pieces_must_follow_the_earlier_ones(is_interrupted: bool) -> None:
    c = elected_cluster()
    assert offer(c, [b"a"]) == []
    if is_interrupted:
        c.propose(1, b"other")
    expected = fx.Refused(("k", 1), "transfer") if is_interrupted else fx.Append(("k", 1), 4, 4, 1)
    assert offer(c, [b"b"], call(1), after=2) == [expected]
    assert ((Kind.EFFECTS, b"b") in content(c)) != is_interrupted


@pytest.mark.parametrize("part", range(3), ids=["term", "version", "rules"])
def test_effects_of_another_term_version_or_rules_are_refused(part: int) -> None:
    c = elected_cluster()
    other = tuple(value + (at == part) for at, value in enumerate(basis(c)))
    effects = c.step(1, ev.EffectsProposed(other, 0, [b"a"], [call(1), call(2)]))
    assert effects == [fx.Refused(("k", 1), "transfer"), fx.Refused(("k", 2), "transfer")]
    assert content(c) == []


def test_follower_refuses_effects() -> None:
    c = elected_cluster()
    assert c.step(2, ev.EffectsProposed(basis(c), 0, [b"a"], [call(1)])) == [
        fx.Refused(("k", 1), "not_leader")
    ]


@pytest.mark.parametrize("reason", ["transfer", "upgrade"])
def test_leader_that_takes_no_entries_takes_no_effects(reason: str) -> None:
    c = redeployed() if reason == "upgrade" else elected_cluster()
    if reason == "transfer":
        c.step(1, ev.TransferRequested(c.key(), 2))
    before = content(c)
    assert offer(c, [b"a"], call(1)) == [fx.Refused(("k", 1), "transfer")]
    assert content(c) == before


@pytest.mark.parametrize(
    ("second", "answer"),
    [
        (call(2, session=7, sequence=5), fx.Refused(("k", 2), "gap", 2)),
        (call(2, session=7, sequence=1), fx.Append(("k", 2), 3, 3, 1)),
    ],
    ids=["gap", "retry"],
)
def test_call_that_is_not_appended_voids_the_later_effects(second: ev.Proposed, answer: fx.Effect) -> None:
    c = elected_cluster()
    assert offer(c, [b"a"], call(1, session=7, sequence=1), second, call(3), call(4)) == [
        fx.Append(("k", 1), 3, 3, 1),
        answer,
        fx.Refused(("k", 3), "transfer"),
        fx.Refused(("k", 4), "transfer"),
    ]
    assert content(c) == [(Kind.EFFECTS, b"a"), (Kind.ENTRIES, b"1"), (Kind.EFFECTS, b"")]


def test_executed_call_may_exceed_the_uncommitted_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proposals, "UNCOMMITTED_BYTES_MAX", 1)
    c = elected_cluster()
    assert c.propose(1, b"x", key=("k", 0)) == [fx.Refused(("k", 0), "overloaded")]
    assert offer(c, [b"a"], call(1)) == [fx.Append(("k", 1), 3, 3, 1)]


@pytest.mark.parametrize("condition", [None, (2, 1), (1, 1)])
@pytest.mark.parametrize(("session", "sequence"), [(0, 0), (7, 1), (7, 2), (7, 3), (8, 1), (8, 2)])
def test_proposal_is_new_exactly_if_the_leader_appends_it(session: int, sequence: int, condition) -> None:
    c = elected_cluster()
    c.propose(1, b"x", session=7, sequence=1)
    proposal = call(1, session=session, sequence=sequence, condition=condition)
    expected = is_new(c.nodes[1].state, proposal, {})
    c.step(1, proposal)
    assert (c.nodes[1].log.last_index == 3) == expected


def test_proposals_that_wait_count_for_their_session() -> None:
    state = elected_cluster().nodes[1].state
    assert [is_new(state, call(1, session=7, sequence=each), {7: 3}) for each in (1, 2, 3, 4)] == [
        False,
        False,
        True,
        False,
    ]


@pytest.mark.parametrize("renewals", [(True,), (True, True), (False, True), (True, False)])
def test_only_renewals_may_stand_between_pieces(renewals: tuple[bool, ...]) -> None:
    c = elected_cluster()
    offer(c, [b"a"])
    for number, is_renewal in enumerate(renewals, 2):
        (other := call(number)).is_renewal = is_renewal
        c.step(1, other)
    (answer,) = offer(c, [b"b"], call(1), after=2)
    assert type(answer) is (fx.Append if all(renewals) else fx.Refused)


def test_only_a_repetition_counts_as_appended() -> None:
    c = elected_cluster()
    first, second = (call(number, session=7, sequence=number) for number in (1, 2))
    assert not proposals.is_appended(c.nodes[1].state, first)
    offer(c, [b"a"], first)
    assert [proposals.is_appended(c.nodes[1].state, each) for each in (first, second)] == [True, False]


def test_records_without_pieces_end_at_the_first_refusal() -> None:
    c = elected_cluster()
    offer(c, [], call(1))
    before = content(c)
    after_gap = call(3)
    after_gap.session, after_gap.sequence = 7, 5
    assert offer(c, [], after_gap, call(2))[-1] == fx.Refused(("k", 2), "transfer")
    assert content(c) == before
    assert [kind for kind, _ in before] == [Kind.ENTRIES]
