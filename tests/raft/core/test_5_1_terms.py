"""Tests of terms (section 5.1), the rules for all servers, and persistent and volatile state (Figure 2)."""

import pytest

from totora.errors import ProtocolError
from totora.raft.core import effects as fx
from totora.raft.core.effects import HardState
from totora.raft.core.messages import (
    AppendAccepted,
    AppendEntries,
    AppendRejected,
    PreVoteAccepted,
    PreVoteRejected,
    RequestVote,
    VoteAccepted,
    VoteRejected,
)
from totora.types import RoleName

from .cluster import Cluster, chosen, entries, sent

ROLES: list[RoleName] = ["follower", "pre-candidate", "candidate", "leader"]


def in_role(role: RoleName) -> Cluster:
    """Return a cluster in which server 1 of three has this role. Its term is 3, or 4 if the role begins a new term."""
    c = Cluster(logs={1: [1, 3], 2: [1, 3], 3: [1, 3]})
    if role != "follower":
        c.tick(1)
    if role in ("candidate", "leader"):
        c.receive(1, 2, PreVoteAccepted(4, None))
    if role == "leader":
        c.receive(1, 2, VoteAccepted(4, None))
    c.drop()
    assert c.role(1) == role
    return c


@pytest.mark.parametrize("role", ROLES)
def test_5_1_higher_term_in_request_converts_to_follower(role: RoleName) -> None:
    """A leader of term 9 sends a request.

    The server enters term 9 and follows, whatever its role was (all servers, second rule).
    """
    c = in_role(role)
    effects = c.receive(1, 2, AppendEntries(9, 2, 2, 3, 0, 1))
    node = c.nodes[1]
    assert (node.role_name, node.current_term, node.leader_id) == ("follower", 9, 2)
    assert chosen(effects, fx.Persist)[0].hard_state == HardState(9, None)
    assert chosen(effects, fx.RoleChanged) == [fx.RoleChanged("follower", 9, 2)]


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize(
    "response",
    [
        VoteAccepted(9, None),
        VoteRejected(9, None),
        AppendAccepted(9, None, 1, 0),
        AppendRejected(9, None, 1, 0, 0, 0),
        PreVoteRejected(9, None, 4),
    ],
    ids=lambda response: type(response).__name__,
)
def test_5_1_higher_term_in_response_converts_to_follower(
    role: RoleName, response: VoteAccepted | VoteRejected | AppendAccepted | AppendRejected | PreVoteRejected
) -> None:
    """A response contains term 9. The server enters it, has not voted in it and knows no leader (all servers)."""
    c = in_role(role)
    c.receive(1, 2, response)
    node = c.nodes[1]
    assert (node.role_name, node.hard_state, node.leader_id) == ("follower", HardState(9, None), None)
    assert c.disks[1].hard_state == HardState(9, None)


def test_5_1_higher_term_alone_does_not_restart_the_election_timer() -> None:
    """A candidate with an outdated log requests a vote.

    The server adopts its term, refuses the vote and keeps its election deadline.
    """
    c = Cluster(logs={1: [1, 3], 2: [1, 3], 3: [1]})
    c.now = c.nodes[1].deadline() - 1
    c.receive(1, 3, RequestVote(9, 3, 1, 1))
    assert c.nodes[1].current_term == 9
    assert c.nodes[1].deadline() == c.now + 1


@pytest.mark.parametrize("role", ROLES)
def test_5_1_stale_request_is_rejected_with_current_term(role: RoleName) -> None:
    """The leader and a candidate of term 2 send requests.

    The responses contain the current term, and this server does not change.
    """
    c = in_role(role)
    term, deadline = c.nodes[1].current_term, c.nodes[1].deadline()
    log = list(c.log(1))
    append = AppendEntries(2, 2, 1, 1, 0, 7, tuple(entries(1, 2)[1:]))
    leader_id = 1 if role == "leader" else None
    assert sent(c.receive(1, 2, append)) == [(2, AppendRejected(term, leader_id, 1, 0, 0, 0))]
    assert sent(c.receive(1, 2, RequestVote(2, 2, 9, 2))) == [(2, VoteRejected(term, leader_id))]
    assert (c.role(1), c.nodes[1].current_term, c.log(1)) == (role, term, log)
    assert c.nodes[1].deadline() == deadline


@pytest.mark.parametrize("role", ROLES)
def test_5_1_stale_response_is_ignored(role: RoleName) -> None:
    """Responses to requests of term 2 arrive in term 3 or 4. Role, log and commit index stay the same."""
    c = in_role(role)
    before = c.role(1), c.nodes[1].current_term, c.nodes[1].commit_index
    for response in (
        VoteAccepted(2, None),
        VoteRejected(2, None),
        AppendAccepted(2, None, 2, 99),
        AppendRejected(2, None, 2, 0, 0, 99),
        PreVoteAccepted(2, None),
        PreVoteRejected(2, None, 2),
    ):
        for peer in (2, 3):
            assert c.receive(1, peer, response) == []
    assert (c.role(1), c.nodes[1].current_term, c.nodes[1].commit_index) == before


def test_5_1_term_increases_monotonically() -> None:
    """Different servers win ten elections in a row. Each leader's term is one higher than the previous one."""
    c = Cluster()
    for term in range(1, 11):
        c.elect(1 + term % 3)
        assert {node.current_term for node in c.nodes.values()} == {term}


def test_5_1_starts_as_follower_with_persisted_state() -> None:
    """Figure 2, persistent state: `current_term`, `voted_for` and `log[]` are read from disk. The leader is unknown."""
    c = Cluster(logs={1: [1, 1, 4]}, hard_states={1: HardState(6, 2)})
    node = c.nodes[1]
    assert (node.id, node.role_name, node.hard_state, node.leader_id) == (
        1,
        "follower",
        HardState(6, 2),
        None,
    )
    assert (node.log.last_index, node.log.last_term) == (3, 4)


def test_5_1_volatile_state_starts_at_zero() -> None:
    """Figure 2, volatile state: `commit_index` is 0 at the first start, and no entry is applied."""
    c = Cluster()
    assert c.nodes[1].commit_index == 0
    assert c.found(1, fx.Apply) == []


def test_5_1_new_term_is_durable_before_response() -> None:
    """Figure 2: 'updated on stable storage before responding to RPCs'. This also applies to a new term without a vote."""
    c = Cluster(logs={1: [1, 3], 2: [1, 3], 3: [1]})
    c.hold(1)
    c.receive(1, 3, RequestVote(9, 3, 1, 1))
    assert c.in_flight(VoteRejected) == []
    c.release(1)
    assert [e.message for e in c.in_flight(VoteRejected)] == [VoteRejected(9, None)]
    assert c.disks[1].hard_state == HardState(9, None)


def test_5_1_second_leader_in_term_is_an_error() -> None:
    """Election Safety is violated. The server refuses the message, because no correct peer sends it."""
    c = in_role("leader")
    with pytest.raises(ProtocolError, match="Election Safety"):
        c.receive(1, 2, AppendEntries(4, 2, 2, 3, 0, 1))
    assert c.role(1) == "leader"


def test_5_1_request_with_wrong_sender_is_an_error() -> None:
    """Server 2 sends a message that contains server 3 as the leader or candidate."""
    c = in_role("follower")
    with pytest.raises(ProtocolError, match="node 3 leads"):
        c.receive(1, 2, AppendEntries(4, 3, 2, 3, 0, 1))
    assert c.nodes[1].current_term == 3


def test_restart_all() -> None:
    """All servers restart at the same time, some during a write. Terms, votes and committed entries survive."""
    c = Cluster(5)
    c.elect(2)
    c.propose(2, b"a")
    c.propose(2, b"b")
    c.deliver()
    c.hold(2)
    c.propose(2, b"lost")
    before = {id: c.disks[id].hard_state for id in c.nodes}
    for id in c.nodes:
        c.crash(id)
    c.drop()
    for id in c.nodes:
        c.restart(id)
    assert {id: node.hard_state for id, node in c.nodes.items()} == before
    assert [node.role_name for node in c.nodes.values()] == ["follower"] * 5
    leader = c.until_leader(within_ms=4_000)
    c.advance(300)
    assert c.nodes[leader].current_term > before[2].current_term
    assert c.payloads(leader)[:2] == [b"a", b"b"]
    assert {node.commit_index for node in c.nodes.values()} == {c.nodes[leader].log.last_index}
