"""Tests of requests with one entry each that share a group. Each gets its own outcome, in order."""

import pytest

from tests.raft.session.proposer import FAR, Harness
from totora.errors import EntryTooLarge, NodeStopped, OutcomeUnknown, Overloaded, RaftError, Unavailable
from totora.raft.core.batch import HEADER_BYTES, join_payloads
from totora.raft.session import proposals as limits
from totora.raft.session.groups import LENGTH_BYTES, Appended, RequestGroup


class Groups:
    """Groups of one session, and the outcome of each of their entries."""

    def __init__(self, harness: Harness) -> None:
        self.harness = harness
        self.outcomes: dict[bytes, Appended | RaftError] = {}

    def open(
        self, *payloads: bytes, need_bytes: int = 1, limit_bytes: int = 1 << 20, deadline_ns: int = FAR
    ) -> RequestGroup:
        def resolve(start: int, stop: int, outcome: Appended | RaftError) -> None:
            for offset, payload in enumerate(group.taken[start:stop]):
                assert payload not in self.outcomes, "one outcome for each"
                if isinstance(outcome, Appended):
                    self.outcomes[payload] = Appended(outcome.first_index + offset, outcome.term)
                else:
                    self.outcomes[payload] = outcome

        group = self.harness.proposals.open_group(need_bytes, limit_bytes, deadline_ns, resolve)
        for payload in payloads:
            add(group, payload)
        return group

    def kinds(self) -> dict[bytes, type[Appended | RaftError]]:
        return {payload: type(outcome) for payload, outcome in self.outcomes.items()}


def add(group: RequestGroup, payload: bytes) -> None:
    group.room_bytes -= len(payload) + LENGTH_BYTES
    assert group.room_bytes >= 0
    group.taken.append(payload)


@pytest.fixture
def groups() -> Groups:
    return Groups(Harness())


def test_group_is_one_batch_with_distinct_indexes(groups: Groups) -> None:
    group = groups.open(b"a", b"b")
    add(group, b"c")
    assert groups.harness.proposals.pending == 3
    (proposal,) = groups.harness.out()
    assert (proposal.sequence, proposal.count, proposal.body) == (1, 3, join_payloads([b"a", b"b", b"c"]))
    assert group.room_bytes == 0, "what comes now has another group"
    groups.harness.accept(proposal, 10, term=3)
    assert groups.outcomes == {b"a": Appended(10, 3), b"b": Appended(11, 3), b"c": Appended(12, 3)}
    assert groups.harness.proposals.pending == 0


def test_other_request_closes_group(groups: Groups) -> None:
    first = groups.open(b"a")
    groups.harness.submit("between")
    assert first.room_bytes == 0
    groups.open(b"z")
    (proposal,) = groups.harness.out()
    assert proposal.body == join_payloads([b"a", b"between", b"z"])


def test_iteration_end_closes_unsendable_group(groups: Groups) -> None:
    """Otherwise later requests would share the deadline of earlier ones."""
    group = groups.open(b"a", deadline_ns=50)
    groups.harness.proposals.close_group()
    assert group.room_bytes == 0
    groups.open(b"b", deadline_ns=90)
    groups.harness.pass_time(60)
    assert groups.kinds() == {b"a": Unavailable}
    groups.harness.pass_time(40)
    assert groups.kinds() == {b"a": Unavailable, b"b": Unavailable}
    assert groups.harness.proposals.pending == 0


def test_group_respects_pending_limit(groups: Groups, monkeypatch: pytest.MonkeyPatch) -> None:
    """With empty entries, the group reaches the limit exactly. A single entry of any size always fits."""
    monkeypatch.setattr(limits, "PENDING_PROPOSALS_MAX", 5)
    groups.harness.submit("one")
    group = groups.open(need_bytes=LENGTH_BYTES)
    while group.room_bytes:
        add(group, b"")
    assert groups.harness.proposals.pending == 5
    with pytest.raises(Overloaded):
        groups.open(b"more")


def test_first_entry_always_fits(groups: Groups, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PENDING_PROPOSALS_MAX", 2)
    groups.harness.submit("one")
    assert groups.open(need_bytes=1_000).room_bytes == 1_000


def test_group_bytes_are_bounded(groups: Groups, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PENDING_BYTES_MAX", 100)
    group = groups.open(b"x" * 60, need_bytes=64)
    assert group.room_bytes == 100 - 64
    with pytest.raises(Overloaded):
        groups.open(need_bytes=64)


def test_oversized_group_is_split(groups: Groups) -> None:
    """An entry that exceeds the limit by itself is refused. The others are appended in order."""
    groups.harness.submit("before", b"1")
    groups.open(b"a" * 40, b"b" * 200, b"c" * 40, b"d" * 40)
    (proposal,) = groups.harness.out()
    groups.harness.reject(proposal, "too_large", HEADER_BYTES + 100)
    assert groups.kinds() == {b"b" * 200: EntryTooLarge}
    groups.harness.pass_time(limits.RETRY_NS)
    index = 1
    bodies = []
    while proposals := groups.harness.out():
        for proposal in proposals:
            bodies.append(proposal.body)
            assert len(proposal.body) <= 100
            groups.harness.accept(proposal, index)
            index += proposal.count
    assert bodies == [join_payloads([b"1", b"a" * 40, b"c" * 40]), join_payloads([b"d" * 40])]
    assert groups.outcomes[b"a" * 40] == Appended(2, 1)
    assert groups.outcomes[b"d" * 40] == Appended(4, 1)
    assert groups.harness.proposals.pending == 0


def test_unknown_outcome_reaches_every_entry(groups: Groups) -> None:
    groups.open(b"a" * 80, b"b" * 80)
    (proposal,) = groups.harness.out()
    groups.harness.reject(proposal, "not_leader", appended=True)
    groups.harness.pass_time(limits.RETRY_NS)
    (proposal,) = groups.harness.out()
    groups.harness.reject(proposal, "too_large", HEADER_BYTES + 100)
    assert groups.kinds() == {b"a" * 80: OutcomeUnknown, b"b" * 80: OutcomeUnknown}


def test_stop_resolves_every_entry(groups: Groups) -> None:
    """This includes the entries of a group that is still open."""
    groups.open(b"handed")
    groups.harness.out()
    group = groups.open(b"waiting")
    groups.harness.proposals.stop(None)
    assert groups.kinds() == {b"handed": OutcomeUnknown, b"waiting": NodeStopped}
    assert group.room_bytes == 0
