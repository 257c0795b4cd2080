"""Tests of membership changes (section 6 and thesis, chapter 4): joint consensus, learners, removal of the
leader, one change at a time.
"""

from collections.abc import Iterable

import msgspec
import pytest

from tests.machinery.sizes import sized
from totora.config import Settings
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.configuration import MEMBERS_MAX, Change, Configuration, Member, Wanted
from totora.raft.core.membership import CHANGE_KEYS_MAX, ROUNDS_MAX, STALL_TIMEOUTS
from totora.raft.core.messages import AppendAccepted, AppendEntries, TimeoutNow
from totora.raft.core.quorum import has_quorum
from totora.raft.core.roles import Follower, Leader

from .changes import ask, wanted
from .cluster import Cluster, Envelope, chosen, founded, store_id

SETTINGS = Settings()


def elected_cluster(size: int = 3, joiners: int = 0) -> Cluster:
    """Return a cluster that node 1 leads. All members have just received a heartbeat and hold all entries. The joiners wait."""
    c = Cluster(size, is_founded=True, joiners=joiners)
    c.elect(1)
    c.advance(150)
    return c


def refusals(c: Cluster, id: int = 1) -> list[str]:
    return [effect.why for effect in c.found(id, fx.ChangeRefused)]


def done(c: Cluster, id: int = 1) -> list[int]:
    return [effect.index for effect in c.found(id, fx.Changed)]


def steps(c: Cluster, id: int = 1) -> list[Configuration]:
    """Return all configurations in a server's log."""
    return [Configuration.decode(b.payloads()[0]) for b in c.log(id) if b.kind == Kind.CONFIGURATION]


def shapes(c: Cluster, id: int = 1) -> list[tuple[set[int], set[int], set[int]]]:
    """Return the old voters, the voters and all members of each configuration in a server's log."""
    return [(set(s.voters_old), set(s.voters), {m.id for m in s.members}) for s in steps(c, id)]


def settled(c: Cluster, voters: set[int], ids: Iterable[int]) -> None:
    """Check that these servers have these voters in their configuration, and that no change is in progress."""
    for id in ids:
        configuration = c.nodes[id].configuration
        assert (set(configuration.voters), configuration.is_changing) == (voters, False), id


def reconnect(c: Cluster) -> None:
    """Restore all links, so that lost messages are sent again."""
    c.heal()
    for one in c.nodes:
        for other in c.nodes:
            if one < other and not c.down & {one, other}:
                c.connect(one, other)


# -- adding


def test_6_new_voter_catches_up_before_joint_consensus() -> None:
    """The steps are: learner, record of its data directory, joint configuration, final configuration.

    The client gets the response when all are committed.
    """
    c = elected_cluster(joiners=1)
    c.propose(1, b"x")
    c.deliver()
    ask(c, [wanted(4)])
    assert done(c) == []
    c.deliver()
    everyone = {1, 2, 3, 4}
    assert shapes(c) == [
        (set(), {1, 2, 3}, everyone),
        (set(), {1, 2, 3}, everyone),
        ({1, 2, 3}, everyone, everyone),
        (set(), everyone, everyone),
    ]
    assert [s.joining for s in steps(c)] == [{4}, {4}, set(), set()]
    assert len(done(c)) == 1
    assert c.committed[done(c)[0]].kind == Kind.CONFIGURATION
    c.advance(300)
    settled(c, everyone, everyone)
    assert c.payloads(4) == [b"x"]
    assert c.nodes[1].configuration.member(4) == Member(4, "host", 4, bytes([4]) * 16)
    assert all(step.version == 1 for step in steps(c))


def test_6_learner_gets_the_log_and_has_no_vote() -> None:
    """It takes one entry and no joint consensus.

    The learner's acknowledgement does not count, so without a majority of voters nothing commits.
    """
    c = elected_cluster(joiners=1)
    ask(c, [wanted(4, voter=False)])
    c.deliver()
    assert shapes(c)[0] == (set(), {1, 2, 3}, {1, 2, 3, 4})
    assert len(done(c)) == 1
    c.propose(1, b"x")
    c.deliver()
    assert c.payloads(4) == [b"x"]
    c.partition({1, 4}, {2, 3})
    before = c.nodes[1].commit_index
    c.propose(1, b"y")
    c.deliver()
    assert c.payloads(4) == [b"x", b"y"]
    assert c.nodes[1].commit_index == before


def test_6_no_transfer_to_a_learner():
    c = elected_cluster(1, joiners=1)
    ask(c, [wanted(2, voter=False)])
    c.advance(150)
    for target in (2, None):
        assert chosen(c.step(1, ev.TransferRequested(("test", 2), target)), fx.TransferRefused)


def test_6_joint_election_needs_both_majorities():
    joint = msgspec.structs.replace(founded(5), voters=frozenset((3, 4, 5)), voters_old=frozenset((1, 2, 3)))
    assert not has_quorum(joint, {3, 4, 5}.__contains__)
    assert not has_quorum(joint, {1, 2, 3}.__contains__)
    assert has_quorum(joint, {2, 3, 4}.__contains__)


def test_6_learner_never_campaigns() -> None:
    """This applies however long the learner receives no message."""
    c = elected_cluster(joiners=1)
    ask(c, [wanted(4, voter=False)])
    c.deliver()
    for id in (1, 2, 3):
        c.crash(id)
    c.advance(10_000)
    assert isinstance(c.nodes[4].role, Follower)
    assert c.nodes[4].current_term == 1


def test_6_joining_server_never_campaigns() -> None:
    """The server knows no voters, and an empty configuration has no majority."""
    c = elected_cluster(joiners=1)
    c.advance(10_000)
    assert isinstance(c.nodes[4].role, Follower)
    assert c.nodes[4].link_peers == ()
    assert c.nodes[4].current_term == 0


def test_6_learner_is_promoted() -> None:
    """The learner has already caught up, so the leader waits for no round."""
    c = elected_cluster(joiners=1)
    ask(c, [wanted(4, voter=False)])
    c.deliver()
    ask(c, [Wanted(4)])
    c.deliver()
    c.advance(300)
    settled(c, {1, 2, 3, 4}, range(1, 5))
    assert len(done(c)) == 2
    assert c.nodes[1].configuration.version == 2


def test_promoted_learner_votes() -> None:
    """The learner does not hold the entry that promotes it, and no leader can be elected without its vote (thesis 4.1)."""
    c = elected_cluster(joiners=1)
    ask(c, [wanted(4, voter=False)])
    c.deliver()
    ask(c, [Wanted(4)])
    c.deliver(lambda e: not c.nodes[1].configuration.voters_old)
    c.deliver(lambda e: e.to != 4)
    settled(c, {1, 2, 3, 4}, (1, 2, 3))
    assert not c.nodes[4].configuration.is_voter(4)
    c.crash(1)
    c.messages.clear()
    leader = c.until_leader(within_ms=10_000)
    assert c.nodes[4].hard_state.voted_for == leader
    c.deliver()
    settled(c, {1, 2, 3, 4}, (2, 3, 4))


def test_6_add_several_members() -> None:
    """The cluster grows from one to five members in one step, and the quorum from one to three."""
    c = Cluster(1, is_founded=True, joiners=4)
    c.elect(1)
    ask(c, [wanted(id) for id in (2, 3, 4, 5)])
    c.deliver()
    c.advance(300)
    settled(c, {1, 2, 3, 4, 5}, range(1, 6))
    c.partition({1, 2}, {3, 4, 5})
    before = c.nodes[1].commit_index
    c.propose(1, b"x")
    c.deliver()
    assert c.nodes[1].commit_index == before


# -- catching up (4.2.1)


def behind(c: Cluster, id: int, count: int = 10) -> None:
    """Ask for node `id` as a voter while it lacks entries, so that it needs another round."""
    for _ in range(count):
        c.propose(1, b"x")
    c.deliver(lambda e: id not in (e.to, e.sender))
    ask(c, [wanted(id)])
    c.deliver(lambda e: id not in (e.to, e.sender))


def test_4_2_1_slow_catch_up_round_is_repeated() -> None:
    """The last round must be shorter than an election timeout."""
    c = elected_cluster(joiners=1)
    behind(c, 4)
    leader = c.leader(1)
    assert 4 in leader.catching_up, "it is no voter yet"
    assert leader.catching_up[4].round == 1
    c.propose(1, b"y")
    for _ in range(12):
        c.advance(100, deliver=False)
        c.deliver(lambda e: 4 not in (e.to, e.sender))
    c.deliver(lambda e: 4 in (e.to, e.sender))
    assert leader.catching_up[4].done, "the second round is over at once"
    c.advance(300)
    settled(c, {1, 2, 3, 4}, range(1, 5))
    assert done(c)


def test_4_2_1_slow_server_stays_learner() -> None:
    """After ten rounds the leader cancels the change. The error contains the reason and the remedy."""
    c = elected_cluster(joiners=1)
    behind(c, 4)
    for _ in range(2 * ROUNDS_MAX):
        for _ in range(11):
            c.advance(100, deliver=False)
            c.deliver(lambda e: 4 not in (e.to, e.sender))
        in_flight = [e for e in c.messages if e.to == 4]
        c.messages = []
        for envelope in in_flight:
            c.hand_over(envelope)
        c.propose(1, b"y")  # The new node never has all entries.
        c.deliver(lambda e: e.sender == 4)
    assert len(refusals(c)) == 1
    assert "node 4 is too slow: after 10 rounds it still lacks" in refusals(c)[0]
    assert "promote it when it has caught up, or remove it" in refusals(c)[0]
    c.deliver()
    c.advance(300)
    settled(c, {1, 2, 3}, (1, 2, 3, 4))
    assert c.nodes[1].configuration.member(4) is not None
    ask(c, [Wanted(4)])
    c.deliver()
    c.advance(300)
    settled(c, {1, 2, 3, 4}, range(1, 5))


@pytest.mark.parametrize("answers", [True, False])
def test_4_2_1_stalled_server_stays_learner(answers: bool) -> None:
    """This applies whether or not the node responds. The error distinguishes the two cases."""
    c = elected_cluster(joiners=1)
    if not answers:
        c.crash(4)
    behind(c, 4)
    timeout_ms = STALL_TIMEOUTS * SETTINGS.election_min_s * 1_000
    for _ in range(round(timeout_ms / 50) + 5):
        c.advance(50, deliver=False)
        c.deliver(lambda e: not (e.to == 4 and isinstance(e.message, AppendEntries) and e.message.batches))
    (why,) = refusals(c)
    if answers:
        assert "node 4 has made no progress for 10" in why
    else:
        assert "node 4 has not answered for 10" in why
        assert "(is a node that joins started at host:4?)" in why
    assert "it stays a learner: promote it later, or remove it" in why
    settled(c, {1, 2, 3}, (1, 2, 3))


def test_4_2_1_slow_link_counts_as_progress() -> None:
    """A large message takes twenty seconds. Meanwhile the new voter can acknowledge only heartbeats."""
    c = elected_cluster(joiners=1)
    c.propose(1, bytes(400 << 10))
    behind(c, 4, count=1)
    slow: list[Envelope] = []
    for _ in range(400):
        c.advance(50, deliver=False)
        slow += c.drop(
            lambda e: e.to == 4 and isinstance(e.message, AppendEntries) and bool(e.message.batches)
        )
        c.deliver()
    assert refusals(c) == []
    for envelope in slow:
        c.hand_over(envelope)
    c.advance(500)
    settled(c, {1, 2, 3, 4}, (1, 2, 3, 4))


def test_acks_from_other_data_directory_are_discarded() -> None:
    """A member lost its disk, was removed and is added again under its id.

    Its acknowledgements count only when the log contains its new directory.
    """
    c = elected_cluster()
    c.propose(1, b"x")
    c.deliver()
    ask(c, remove=[3])
    c.deliver(lambda e: 3 not in (e.to, e.sender))
    old = c.leader(1).progress[3].match_index
    assert old > 0
    c.crash(3)
    c.messages.clear()
    ask(c, [wanted(3)])
    assert c.leader(1).progress[3].match_index == 0
    c.receive(1, 3, AppendAccepted(1, 1, old, 0))  # The message was delayed for a long time.
    c.deliver()
    c.step(1, ev.LinkUp(3, b"n" * 16))
    assert c.leader(1).progress[3].match_index == 0
    assert c.nodes[1].configuration.member(3) == Member(3, "host", 3, b"n" * 16)
    assert not c.nodes[1].configuration.is_voter(3)


def test_new_voter_counts_only_after_handshake() -> None:
    """Acknowledgements in its name do not count before the connection."""
    c = elected_cluster(joiners=1)
    c.disconnect(1, 4)
    c.crash(4)
    ask(c, [wanted(4)])
    c.deliver()
    c.receive(1, 4, AppendAccepted(1, 1, c.nodes[1].log.last_index, 0))
    c.deliver()
    assert c.nodes[1].configuration.joining == {4}


# -- removing


def test_6_removed_voter_learns_of_removal() -> None:
    """The removed voter learns of the commit and starts no more elections. The other servers close their links to it."""
    c = elected_cluster()
    ask(c, remove=[3])
    c.deliver()
    assert shapes(c)[:2] == [({1, 2, 3}, {1, 2}, {1, 2, 3}), (set(), {1, 2}, {1, 2})]
    assert done(c)
    settled(c, {1, 2}, (1, 2, 3))
    assert c.nodes[3].is_removed
    assert c.nodes[3].link_peers == ()
    assert [m.id for m in c.nodes[1].link_peers] == [2]
    assert [m.id for m in c.nodes[2].link_peers] == [1]
    c.crash(1)
    c.advance(5_000, deliver=False)
    assert isinstance(c.nodes[3].role, Follower)
    assert c.nodes[3].current_term == 1


def test_6_removal_does_not_wait_for_dead_member() -> None:
    """The leader closes its link after an election timeout."""
    c = elected_cluster()
    c.crash(3)
    ask(c, remove=[3])
    c.deliver()
    assert done(c)
    assert {m.id for m in c.nodes[1].link_peers} == {2, 3}
    c.advance(SETTINGS.election_max_s * 1_000 + 200)
    assert [m.id for m in c.nodes[1].link_peers] == [2]
    assert 3 not in c.leader(1).progress


def test_6_removed_leader_transfers_after_commit() -> None:
    """The leader does not count itself. It transfers leadership to the server with the most entries, and becomes a follower."""
    c = elected_cluster()
    ask(c, remove=[1])
    c.deliver()
    assert len(done(c)) == 1
    assert isinstance(c.nodes[1].role, Follower)
    assert c.leaders() in ([2], [3])
    c.advance(300)
    settled(c, {2, 3}, (2, 3))
    assert c.nodes[1].is_removed
    term = c.nodes[2].current_term
    c.advance(10_000)
    assert c.nodes[2].current_term == term, "nobody disturbs them"


def test_6_removed_leader_does_not_count_itself() -> None:
    """Only the new voters commit the entry that removes the leader (thesis 4.2.2)."""
    c = elected_cluster()
    ask(c, remove=[1])
    c.deliver(lambda e: len(shapes(c)) < 2)
    assert shapes(c)[-1] == (set(), {2, 3}, {2, 3})
    at = c.nodes[1].log.last_index
    c.messages = [e for e in c.messages if 3 not in (e.to, e.sender)]
    c.cut = {(1, 3), (3, 1)}
    c.deliver()
    assert c.nodes[1].commit_index < at
    assert isinstance(c.nodes[1].role, Leader)
    reconnect(c)
    c.advance(400)
    assert c.nodes[2].commit_index >= at


def test_6_removed_leader_steps_down_without_successor() -> None:
    """The target of the transfer starts no election. The leader becomes a follower anyway."""
    c = elected_cluster()
    ask(c, remove=[1])
    for _ in range(60):
        c.drop(lambda e: isinstance(e.message, TimeoutNow))
        c.deliver(lambda e: not isinstance(e.message, TimeoutNow))
        if done(c):
            break
    c.drop(lambda e: isinstance(e.message, TimeoutNow))
    assert isinstance(c.nodes[1].role, Leader)
    for _ in range(30):
        c.advance(50, deliver=False)
        c.drop(lambda e: isinstance(e.message, TimeoutNow))
        c.deliver()
    assert isinstance(c.nodes[1].role, Follower)
    c.advance(5_000)
    assert c.leaders() in ([2], [3])


def test_6_isolated_removed_leader_steps_down_immediately() -> None:
    """There is no server to which it could transfer leadership."""
    c = elected_cluster(size=2)
    ask(c, remove=[1])
    c.deliver(lambda e: e.to == 2 or not c.nodes[1].configuration.member(1))
    while not done(c):
        envelope = next(e for e in c.messages if e.to in (1, 2))
        c.messages.remove(envelope)
        if c.nodes[1].configuration.member(1) is None and envelope.to == 1:
            c.step(1, ev.LinkLost(2))
        c.hand_over(envelope)
    assert isinstance(c.nodes[1].role, Follower)


def test_6_removed_server_may_be_added_again() -> None:
    """Its log continues where it ended."""
    c = elected_cluster()
    ask(c, remove=[3])
    c.deliver()
    assert c.nodes[3].is_removed
    ask(c, [wanted(3)])
    c.deliver()
    c.advance(300)
    settled(c, {1, 2, 3}, (1, 2, 3))
    assert not c.nodes[3].is_removed
    assert c.nodes[1].configuration.removed == ()


def test_6_learner_is_removed_in_one_step() -> None:
    """The set of voters does not change, so no joint consensus is needed."""
    c = elected_cluster(joiners=1)
    ask(c, [wanted(4, voter=False)])
    c.deliver()
    count = len(shapes(c))
    ask(c, remove=[4])
    c.deliver()
    assert len(shapes(c)) == count + 1
    assert c.nodes[4].is_removed
    assert c.nodes[1].configuration.removed == (4,)


# -- both at once


def test_6_dead_member_is_replaced_in_one_step() -> None:
    """The new member catches up first. Then one joint consensus replaces the dead member."""
    c = elected_cluster(joiners=1)
    c.crash(3)
    ask(c, [wanted(4)], [3])
    c.deliver()
    assert shapes(c)[1:] == [
        (set(), {1, 2, 3}, {1, 2, 3, 4}),
        ({1, 2, 3}, {1, 2, 4}, {1, 2, 3, 4}),
        (set(), {1, 2, 4}, {1, 2, 4}),
    ]
    assert done(c)
    c.advance(3_000)
    settled(c, {1, 2, 4}, (1, 2, 4))


def test_6_all_members_are_replaced() -> None:
    """The old leader is removed with the others. The entries remain."""
    c = elected_cluster(joiners=3)
    c.propose(1, b"x")
    c.deliver()
    ask(c, [wanted(id) for id in (4, 5, 6)], [1, 2, 3])
    c.deliver()
    c.advance(3_000)
    settled(c, {4, 5, 6}, (4, 5, 6))
    assert set(c.leaders()) <= {4, 5, 6}
    assert len(c.leaders()) == 1
    assert all(c.payloads(id) == [b"x"] for id in (4, 5, 6))


def test_6_member_address_changes() -> None:
    """One entry changes its address. Its id and its data directory stay the same."""
    c = elected_cluster()
    ask(c, [Wanted(2, "elsewhere", 7)])
    c.deliver()
    assert c.nodes[3].configuration.member(2) == Member(2, "elsewhere", 7, bytes([2]) * 16)
    assert len(shapes(c)) == 1
    settled(c, {1, 2, 3}, (1, 2, 3))


# -- safety


@pytest.mark.parametrize("group", [{1, 4, 5}, {1, 2, 3}], ids=["new", "old"])
def test_6_in_joint_consensus_neither_majority_decides_alone(group: set[int]) -> None:
    c = elected_cluster(joiners=2)
    ask(c, [wanted(4), wanted(5)], [2, 3])
    c.deliver(lambda e: not c.nodes[1].configuration.voters_old)
    assert shapes(c)[-1] == ({1, 2, 3}, {1, 4, 5}, {1, 2, 3, 4, 5})
    at = c.nodes[1].log.last_index
    c.partition(group, {1, 2, 3, 4, 5} - group)
    c.advance(150)
    assert {id for id, node in c.nodes.items() if node.log.durable_index >= at} == group
    assert c.nodes[1].commit_index < at
    reconnect(c)
    c.advance(400)
    assert c.nodes[1].commit_index >= at
    settled(c, {1, 4, 5}, (1, 4, 5))


def test_6_candidate_needs_both_majorities() -> None:
    """A follower that holds the uncommitted joint configuration uses it immediately."""
    c = elected_cluster(joiners=2)
    ask(c, [wanted(4), wanted(5)], [2, 3])
    c.deliver(lambda e: not c.nodes[1].configuration.voters_old)
    c.deliver(lambda e: e.to == 2 and e.sender == 1)
    assert c.nodes[2].configuration.voters_old
    c.crash(1)
    c.messages.clear()
    c.partition({2, 3}, {4, 5})
    c.advance(5_000)
    assert c.leaders() == [], "two of three old voters, none of the new"
    c.heal()
    c.until_leader(within_ms=10_000)
    c.deliver()


def test_6_new_leader_completes_change() -> None:
    """The leader crashes in each step. The next leader completes the change, or the change never took effect."""
    for step in range(1, 30, sized(small=3, large=1)):
        c = elected_cluster(size=4, joiners=1)
        ask(c, [wanted(5)], [4])
        for _ in range(step):
            if c.messages:
                c.hand_over(c.messages.pop(0))
        c.crash(1)
        leader = c.until_leader(within_ms=20_000)
        c.deliver()
        c.advance(3_000)
        configuration = c.nodes[leader].configuration
        assert not configuration.is_changing
        assert set(configuration.voters) in ({1, 2, 3, 4}, {1, 2, 3, 5}), step
        c.check_logs()


def test_config_rolled_back() -> None:
    """Only one leader has the configuration in its log. The next leader does not know it, and the old leader removes it."""
    c = elected_cluster(size=5, joiners=1)
    ask(c, remove=[5])
    c.deliver(lambda e: not c.nodes[1].configuration.voters_old)
    c.partition({1}, {2, 3, 4, 5, 6})
    assert set(c.nodes[1].configuration.voters) == {1, 2, 3, 4}
    c.advance(5_000)
    c.heal()
    c.advance(2_000)
    settled(c, {1, 2, 3, 4, 5}, range(1, 6))
    assert {m.id for m in c.nodes[1].link_peers} == {2, 3, 4, 5}


def test_config_needs_current_term() -> None:
    """Otherwise two majorities without a common server could both commit (raft-dev, 2015)."""
    c = Cluster(4, is_founded=True)
    c.elect(1, quietly=True)
    ask(c, remove=[4])
    c.deliver(lambda e: not (isinstance(e.message, AppendEntries) and e.message.batches))
    assert c.nodes[1].commit_index < c.leader(1).first_index, (
        "all answer, but do not have its first entry yet"
    )
    assert shapes(c) == []
    c.deliver()
    settled(c, {1, 2, 3}, (1, 2, 3))


# -- one at a time, each once


def test_6_concurrent_change_is_refused() -> None:
    """This applies in each step of the change. The error describes the change in progress."""
    c = elected_cluster(joiners=2)
    c.partition({1, 2, 3}, {4, 5})
    ask(c, [wanted(4)])
    assert "another change is under way" in refused_now(c, [wanted(5)])
    c.deliver()
    assert refused_now(c, [wanted(5)]) == "another change is under way: node 4 is catching up"
    reconnect(c)
    c.deliver(lambda e: not c.nodes[1].configuration.voters_old)
    message = "another change is under way: from the voters 1, 2, 3 to 1, 2, 3, 4"
    assert refused_now(c, [wanted(5)]) == message


def refused_now(c: Cluster, add: list[Wanted]) -> str:
    (refusal,) = chosen(ask(c, add, number=9), fx.ChangeRefused)
    return refusal.why


def test_6_duplicate_change_applies_once() -> None:
    """Both clients get a response, and a client that asks twice gets one. The number of waiting clients is limited."""
    c = elected_cluster(joiners=1)
    ask(c, [wanted(4)], number=1)
    ask(c, [wanted(4)], number=1, basis=0)
    ask(c, [wanted(4)], number=2, basis=0)
    c.deliver()
    assert len(done(c)) == 2
    c = elected_cluster(joiners=1)
    for number in range(CHANGE_KEYS_MAX + 1):
        ask(c, [wanted(4)], number=number, basis=0)
    assert len(refusals(c)) == 1


def test_6_change_that_is_asked_again_after_its_first_step_waits_for_it() -> None:
    """A caller repeats its request after a timeout, with the version that it lists then."""
    c = elected_cluster(joiners=1)
    c.partition({1, 2, 3}, {4})
    ask(c, [wanted(4)], number=1)
    c.deliver()
    ask(c, [wanted(4)], number=2)
    assert (done(c), refusals(c)) == ([], [])
    reconnect(c)
    c.advance(300)
    assert len(done(c)) == 2


def test_6_request_that_the_change_in_progress_fulfils_waits_for_it() -> None:
    """A second caller lists the new address before it is committed, and so words its request differently."""
    c = elected_cluster()
    ask(c, [Wanted(2, "host", 9)], number=1)
    ask(c, [wanted(1), Wanted(2, "host", 9)], number=2)
    assert (done(c), refusals(c)) == ([], [])
    ask(c, number=3)
    ask(c, [wanted(3)], number=4)
    assert len(refusals(c)) == 2, "these do not depend on the change"
    c.deliver()
    assert len(done(c)) == 2
    assert len(steps(c)) == 1


def test_change_is_in_effect_only_if_no_step_of_it_remains() -> None:
    first = elected_cluster().nodes[1].configuration
    addition, removal = Change((wanted(4),)), Change(remove=(3,))
    catching_up = first.begun(addition)
    assert not first.is_in_effect(Change())
    for change, unfinished in (
        (addition, catching_up),
        (addition, catching_up.joint()),
        (removal, first.begun(removal)),
    ):
        assert not first.is_in_effect(change)
        assert not unfinished.is_in_effect(change)
        assert unfinished.outcome().is_in_effect(change)
        assert unfinished.is_in_effect(Change((wanted(2),))), "this member is not affected"
    assert not catching_up.is_in_effect(Change((wanted(4, voter=False),))), "it is about to vote"


def test_6_stale_change_is_not_reapplied() -> None:
    """The change was completed and then reverted, so the delayed request no longer applies."""
    c = elected_cluster(joiners=1)
    ask(c, [wanted(4)])
    c.deliver()
    ask(c, remove=[4])
    c.deliver()
    ask(c, [wanted(4)], basis=0)
    assert "the members are others than when this was asked for" in refusals(c)[-1]
    settled(c, {1, 2, 3}, (1, 2, 3))


def test_6_retry_at_new_leader_joins_pending_change() -> None:
    """The change is in progress or completed. In both cases the client gets a response, and the change happens once."""
    c = elected_cluster(size=4, joiners=1)
    ask(c, [wanted(5)])
    c.deliver(lambda e: not c.nodes[2].configuration.voters_old)
    c.crash(1)
    c.messages.clear()
    leader = c.until_leader(within_ms=20_000)
    ask(c, [wanted(5)], id=leader, basis=0)
    c.deliver()
    c.advance(500)
    assert len(done(c, leader)) == 1
    ask(c, [wanted(5)], id=leader, basis=0)
    assert len(done(c, leader)) == 2
    assert c.nodes[leader].configuration.version == 1


def test_6_identical_request_joins_pending_change() -> None:
    """A client that asks for the change of the current joint configuration waits for the same result."""
    c = elected_cluster()
    ask(c, remove=[1])
    c.deliver(lambda e: not c.nodes[1].configuration.voters_old)
    c.leader(1).change = None
    ask(c, remove=[1], number=2)
    c.deliver()
    assert len(done(c)) == 1
    assert c.nodes[2].configuration.version == 1


# -- cancelled


@pytest.mark.parametrize("replaced", [[], [3]])
def test_removing_joining_node_cancels_change(replaced: list[int]) -> None:
    """The node would never catch up. The client that asked for the change gets an error, and other changes are possible again."""
    c = elected_cluster(joiners=2)
    c.crash(4)
    ask(c, [wanted(4)], replaced, number=1)
    c.deliver()
    assert c.nodes[1].configuration.joining == {4}
    ask(c, remove=[4], number=2)
    c.deliver()
    assert [(e.key[1], e.why) for e in c.found(1, fx.ChangeRefused)] == [(1, "node 4 is removed instead")]
    assert [e.key[1] for e in c.found(1, fx.Changed)] == [2]
    c.advance(300)
    settled(c, {1, 2, 3}, (1, 2, 3))
    assert c.nodes[1].configuration.member(4) is None
    ask(c, [wanted(5)], number=3)
    c.deliver()
    c.advance(300)
    settled(c, {1, 2, 3, 5}, (1, 2, 3, 5))


def test_new_leader_can_cancel_change() -> None:
    c = elected_cluster(joiners=1)
    c.crash(4)
    ask(c, [wanted(4)])
    c.deliver()
    c.crash(1)
    leader = c.until_leader(within_ms=10_000)
    c.deliver()
    ask(c, remove=[4], id=leader)
    c.advance(300)
    settled(c, {1, 2, 3}, (2, 3))
    assert c.nodes[leader].configuration.member(4) is None


def test_cancellation_waits_for_the_step_before_it() -> None:
    """The log contains at most one uncommitted configuration. The client should retry soon."""
    c = elected_cluster(joiners=1)
    ask(c, [wanted(4)])
    ask(c, remove=[4], number=2)
    (refusal,) = c.found(1, fx.ChangeRefused)
    assert refusal.again


def test_other_removal_is_refused_during_change() -> None:
    """The removal of another node does not cancel the change."""
    c = elected_cluster(joiners=1)
    c.crash(4)
    ask(c, [wanted(4)])
    c.deliver()
    ask(c, remove=[3], number=2)
    assert refusals(c) == ["another change is under way: node 4 is catching up"]


def test_invalid_cancellation_has_no_effect() -> None:
    c = elected_cluster(joiners=1)
    c.crash(4)
    ask(c, [wanted(4)])
    c.deliver()
    ask(c, remove=[4, 9], number=2)
    assert refusals(c) == ["node 9 is not a member"]
    assert c.nodes[1].configuration.joining == {4}


# -- refused changes


@pytest.mark.parametrize(
    ("add", "remove", "why"),
    [
        ([], [], "nothing is to be changed"),
        ([], [9], "node 9 is not a member"),
        ([Wanted(9)], [], "node 9 is not a member: give its address to add it"),
        ([wanted(4), wanted(4)], [], "each member can be named once"),
        (
            [wanted(2)],
            [2],
            "node 2 cannot replace itself: if it has lost its data, remove it, and then add it again",
        ),
        ([Wanted(2)], [], "node 2 votes already"),
        ([wanted(2)], [], "node 2 votes already, at this address"),
        ([Wanted(0, "host", 4)], [], "a node id is a positive integer, not 0"),
        ([Wanted(4, "", 4)], [], "node 4 needs a host and a port from 1 to 65535, not ('', 4)"),
        ([Wanted(4, "a b", 4)], [], "node 4 needs a host and a port from 1 to 65535, not ('a b', 4)"),
        (
            [Wanted(4, "host", 65_536)],
            [],
            "node 4 needs a host and a port from 1 to 65535, not ('host', 65536)",
        ),
        ([Wanted(2, "host")], [], "node 2 needs a host and a port from 1 to 65535, not ('host', None)"),
        ([wanted(2, voter=False)], [], "node 2 votes: demote it to make it a learner"),
        ([Wanted(1, "host", 2)], [], "host:2 is the address of node 2 already"),
        ([Wanted(1, "host", 2), Wanted(2, "host", 3)], [], "host:3 is the address of node 3 already"),
        ([Wanted(1, "host", 9), Wanted(2, "host", 9)], [], "host:9 is the address of node 1 already"),
        ([Wanted(4, "host", 2)], [], "host:2 is the address of node 2 already"),
        ([], [1, 2, 3], "a cluster needs a voter: add another one first"),
        ([wanted(4, voter=False)], [1, 2, 3], "a cluster needs a voter: add another one first"),
        ([wanted(id) for id in range(4, 40)], [], f"a cluster has at most {MEMBERS_MAX} members"),
    ],
)
def test_invalid_change_is_refused(add: list[Wanted], remove: list[int], why: str) -> None:
    """The error contains the reason, and the log does not change."""
    c = elected_cluster()
    before = c.nodes[1].log.last_index
    ask(c, add, remove)
    assert refusals(c) == [why]
    assert c.nodes[1].log.last_index == before


@pytest.mark.parametrize("ports", [{1: 2, 2: 1}, {1: 2, 2: 3, 3: 1}, {1: 2, 2: 9}])
def test_members_take_each_others_addresses_in_one_entry(ports: dict[int, int]) -> None:
    c = elected_cluster()
    ask(c, [Wanted(id, "host", port) for id, port in ports.items()])
    c.deliver()
    assert len(done(c)) == len(steps(c)) == 1
    assert {each.id: each.port for each in c.nodes[3].configuration.members} == {3: 3} | ports


def test_address_of_removed_member_is_reusable() -> None:
    """A new node can use the address on the same machine."""
    assert founded(3).refusal(Change((Wanted(4, "host", 3),), (3,))) is None


def test_only_the_leader_changes_the_members() -> None:
    c = elected_cluster()
    ask(c, remove=[3], id=2)
    assert refusals(c, 2) == ["node 2 does not lead"]


def test_change_is_refused_during_transfer() -> None:
    c = elected_cluster()
    c.step(1, ev.TransferRequested(("test", 5), 2))
    ask(c, remove=[3])
    assert refusals(c) == ["node 1 is handing over"]


TOO_FEW = "node 3 does not answer, and without it the voters 1, 3 could commit nothing: start it again or replace it first"


@pytest.mark.parametrize("links_break", [True, False])
@pytest.mark.parametrize("since_ms", [0, 300, 1_500])
def test_change_that_loses_quorum_is_refused(since_ms: int, links_break: bool) -> None:
    """One of three servers has crashed, possibly just now. If another one was removed, every majority would need it."""
    c = elected_cluster()
    c.crash(3, links_break=links_break)
    c.advance(since_ms)
    ask(c, remove=[2])
    c.advance(SETTINGS.election_min_s * 1_000 + 200)
    assert refusals(c) == [TOO_FEW]
    settled(c, {1, 2, 3}, (1, 2))
    ask(c, remove=[3])
    c.deliver()
    settled(c, {1, 2}, (1, 2))


@pytest.mark.parametrize("links_break", [True, False])
def test_new_leader_refuses_change_that_loses_quorum(links_break: bool) -> None:
    """The request arrives right after the election, when only the voters of the new leader have responded."""
    c = elected_cluster()
    c.crash(1, links_break=links_break)
    c.messages.clear()
    leader = c.until_leader(within_ms=10_000)
    other = 5 - leader
    ask(c, remove=[other], id=leader)
    c.advance(3_000)
    (why,) = refusals(c, leader)
    assert why.startswith("node 1 does not answer")
    settled(c, {1, 2, 3}, (2, 3))
    assert c.leaders() == [leader]


def test_timed_out_change_can_be_retried() -> None:
    """The leader cancels the change after an election timeout, but accepts a new request for it."""
    c = elected_cluster()
    c.partition({1, 2}, {3})
    ask(c, remove=[2])
    c.advance(SETTINGS.election_min_s * 1_000 + 200)
    assert len(refusals(c)) == 1
    c.heal()
    c.advance(200)
    ask(c, remove=[2])
    c.deliver()
    settled(c, {1, 3}, (1, 3))


def test_stale_ack_does_not_finish_round() -> None:
    """A delayed acknowledgement proves nothing about the entries that this leader has sent."""
    c = elected_cluster(joiners=1)
    behind(c, 4)
    target = c.leader(1).catching_up[4].target_index
    c.receive(1, 4, AppendAccepted(c.nodes[1].current_term - 1, 1, target, 0))
    assert c.leader(1).progress[4].match_index < target
    assert not c.leader(1).catching_up[4].done
    c.receive(1, 4, AppendAccepted(c.nodes[1].current_term, 1, target, 0))
    assert c.leader(1).progress[4].match_index == target
    assert c.leader(1).catching_up[4].done


def test_queued_change_blocks_next_change() -> None:
    """The leader has not committed an entry of its own term, so the log contains no part of the change yet."""
    c = Cluster(4, is_founded=True)
    c.elect(1, quietly=True)
    ask(c, remove=[4])
    assert refused_now(c, [Wanted(9, "host", 9)]) == (
        "another change is under way: it waits for the entries before it"
    )


def test_abandoned_change_still_times_out() -> None:
    """The leader and the client of the change are gone. The next leader continues the change, but the new node never responds."""
    c = elected_cluster(size=4, joiners=1)
    c.crash(5)
    ask(c, [wanted(5)])
    c.deliver()
    c.crash(1)
    leader = c.until_leader(within_ms=10_000)
    c.deliver()
    assert c.nodes[leader].configuration.joining == {5}
    c.advance(STALL_TIMEOUTS * SETTINGS.election_min_s * 1_000 + 500)
    settled(c, {1, 2, 3, 4}, (leader,))
    assert c.nodes[leader].configuration.member(5) is not None


def test_6_removed_leader_steps_down_after_aborted_transfer() -> None:
    """The target of the transfer lacks entries, and the removal is committed without it."""
    c = elected_cluster(size=4)
    c.partition({1, 3, 4}, {2})
    ask(c, remove=[1])
    c.deliver(lambda e: not c.nodes[1].configuration.voters_old)
    c.step(1, ev.LinkUp(2, store_id(2)))  # The leader must first find out which entries the server holds.
    c.step(1, ev.TransferRequested(("test", 5), 2))
    c.deliver()
    assert done(c)
    assert isinstance(c.nodes[1].role, Leader)
    assert not c.found(1, fx.TransferRefused)
    c.advance(1_100)
    assert isinstance(c.nodes[1].role, Follower)
    assert c.found(1, fx.TransferRefused)


def test_4_2_2_removed_leader_is_needed_until_commit() -> None:
    """Only the old leader holds the last configuration. The other servers lack it and cannot be elected without its vote."""
    c = elected_cluster(size=2)
    ask(c, remove=[1])
    c.deliver(lambda e: c.nodes[1].configuration.member(1) is not None)
    assert shapes(c)[-1] == (set(), {2}, {2})
    assert c.nodes[2].configuration.voters_old == {1, 2}
    c.messages.clear()
    c.crash(1)
    c.restart(1)
    for _ in range(100):
        c.advance(200)
        if c.nodes[2].configuration.voters == {2} and c.leaders() == [2]:
            break
    settled(c, {2}, (2,))
    assert c.leaders() == [2]
    assert c.nodes[1].is_removed


def test_6_readded_leader_does_not_wait_for_itself() -> None:
    """The server was removed and is being added again, but does not know that either is committed.

    Until then it may lead (4.2.2).
    """
    gone = msgspec.structs.replace(
        founded(3).begun(Change((), (2,))).settled(), members=(founded(3).members[0], founded(3).members[2])
    )
    back = gone.begun(Change((wanted(2),), (), gone.version))
    log = [
        Batch.build(Kind.CONFIGURATION, 1, index, 1, join_payloads([configuration.encode()]))
        for index, configuration in enumerate((gone, back), start=1)
    ]
    c = Cluster(3, logs=dict.fromkeys((1, 2, 3), log))
    assert c.nodes[2].configuration.joining == {2}
    c.elect(2)
    c.deliver()
    c.advance(500)
    assert c.nodes[2].configuration.voters == {1, 2, 3}
    assert not c.nodes[2].configuration.is_changing
    assert c.role(2) == "leader"


# -- members that have not applied their log


def with_lagging(size: int, *ids: int) -> Cluster:
    c = elected_cluster(size, joiners=1)
    for id in ids:
        c.step(1, ev.LagChanged(id, 0))
    return c


def test_needed_voter_applies_the_log_before_it_votes() -> None:
    """That may take longer than a stall, and entries that are written meanwhile do not count."""
    c = with_lagging(1, 2)
    ask(c, [wanted(2)])
    c.advance(STALL_TIMEOUTS * 1_200)
    assert (c.nodes[1].configuration.joining, refusals(c)) == ({2}, [])
    goal_index = c.nodes[1].log.last_index
    c.propose(1, b"later")
    c.step(1, ev.LagChanged(2, goal_index))
    c.advance(300)
    settled(c, {1, 2}, (1, 2))


@pytest.mark.parametrize(("size", "lagging"), [(2, [3]), (3, [4]), (1, [1, 2]), (3, [2, 3, 4])])
def test_lagging_node_votes_at_once_unless_waiting_helps(size: int, lagging: list[int]) -> None:
    c = with_lagging(size, *lagging)
    ask(c, [wanted(size + 1)])
    c.advance(300)
    settled(c, set(c.nodes), c.nodes)


def test_needed_voter_that_fails_while_it_applies_stays_a_learner() -> None:
    c = with_lagging(1, 2)
    ask(c, [wanted(2)], [1])
    c.advance(300)
    c.crash(2)
    c.advance(STALL_TIMEOUTS * 500)
    assert not refusals(c), "it may be restarting"
    c.advance(STALL_TIMEOUTS * 600)
    assert "stays a learner" in refusals(c)[0]
    settled(c, {1}, [1])


def test_removal_waits_for_a_needed_voter() -> None:
    c = with_lagging(2, 3)
    ask(c, [wanted(3)])
    c.advance(300)
    ask(c, remove=[2])
    c.advance(300)
    settled(c, {1, 3}, (1, 3))
    assert [each.again for each in chosen(ask(c, remove=[1]), fx.ChangeRefused)] == [True]
    c.step(1, ev.LagChanged(3, c.nodes[1].log.last_index))
    assert not chosen(ask(c, remove=[1]), fx.ChangeRefused)


def test_only_voter_that_can_answer_stays_until_another_has_the_writes_before_the_request() -> None:
    c = with_lagging(2, 2)
    goal_index = c.nodes[1].log.last_index
    assert [each.again for each in chosen(ask(c, remove=[1]), fx.ChangeRefused)] == [True]
    c.propose(1, b"later")
    c.advance(300)
    c.step(1, ev.LagChanged(2, goal_index))
    assert not chosen(ask(c, remove=[1]), fx.ChangeRefused)


@pytest.mark.parametrize("is_repeated", [False, True])
def test_removal_that_was_given_up_waits_for_later_writes_too(is_repeated: bool) -> None:
    c = with_lagging(2, 2)
    goal_index = c.nodes[1].log.last_index
    ask(c, remove=[1])
    c.propose(1, b"later")
    for _ in range(6):
        c.advance(500)
        if is_repeated:
            ask(c, remove=[1])
    c.step(1, ev.LagChanged(2, goal_index))
    assert bool(chosen(ask(c, remove=[1]), fx.ChangeRefused)) != is_repeated


@pytest.mark.parametrize("added", [[], [4]])
def test_change_does_not_wait_for_a_backlog_that_all_voters_have(added: list[int]) -> None:
    """The leader is always one entry ahead of the others."""
    c = with_lagging(3, 4)
    for _ in range(4):
        c.propose(1, b"slow")
    c.advance(300)
    for applied_index in 1, 2:
        assert 1 in c.nodes[1].configuration.voters
        for id in 1, 2, 3:
            c.step(1, ev.LagChanged(id, applied_index + (id == 1)))
        ask(c, [wanted(id) for id in added], [1])
        c.advance(300)
    assert c.nodes[2].configuration.voters == {2, 3, *added}


@pytest.mark.parametrize("is_down", [False, True])
def test_voter_that_cannot_answer_is_removed_at_once(is_down: bool) -> None:
    c = with_lagging(2, 2 if is_down else 3)
    ask(c, [wanted(3)])
    c.advance(300)
    if is_down:
        c.crash(3)
    ask(c, remove=[3])
    c.advance(300)
    settled(c, {1, 2}, (1, 2))
