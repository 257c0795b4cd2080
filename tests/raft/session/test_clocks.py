"""Tests of the estimate of UTC from the clocks of the members (docs/appendix/design/timers.md)."""

import pytest

from tests.raft.session.cluster import MS, Clock, Cluster, S, is_kind
from totora.raft.core.messages import ClockAnswer, RequestClock
from totora.raft.session.clocks import ASK_NS, CHECK_NS, RECENT_NS, Clocks
from totora.rules import RULES
from totora.types import FAR_NS

HOUR = 3_600 * S


class SettableClock(Clock):
    """A clock whose wall time is ahead by `error_ns`."""

    error_ns = 0

    def wall_ns(self) -> int:
        return self.true_ns() + self.error_ns

    def true_ns(self) -> int:
        return super().wall_ns()


class Node:
    """Node 1 of three voters. Errors are the differences from the true time."""

    def __init__(self) -> None:
        self.clock = SettableClock()
        self.clocks = Clocks(1, self.clock)
        self.clocks.start()

    def answer(self, peer: int, error_ns: int = 0, *, age_ns: int = 0) -> None:
        """Receive an answer that the peer gave at once, and that was under way for `age_ns`."""
        self.clocks.answered(
            peer, ClockAnswer(self.clock.now - age_ns, self.clock.true_ns() - age_ns + error_ns)
        )

    def error_ns(self) -> int:
        return self.clocks.utc_ns((1, 2, 3)) - self.clock.true_ns()

    def asks(self) -> bool:
        return bool(self.clocks.outgoing([2]))


@pytest.fixture
def node() -> Node:
    """Return a node that has just read three right clocks."""
    node = Node()
    assert node.asks()
    node.answer(2)
    node.answer(3)
    assert node.error_ns() == 0
    return node


# -- requests


def test_each_peer_is_asked() -> None:
    node = Node()
    node.clock.now = 7
    assert node.clocks.outgoing([1, 2, 3]) == [(2, RequestClock(7)), (3, RequestClock(7))]
    assert node.clocks.due_ns == 7 + CHECK_NS


def test_peers_are_asked_each_second_and_when_a_term_begins(node: Node) -> None:
    node.clock.now += ASK_NS - 1
    assert not node.asks()
    node.clock.now += 1
    assert node.asks()
    assert not node.asks()
    node.clocks.begin_term()
    assert node.asks()


def test_node_whose_commands_read_no_time_neither_asks_nor_waits() -> None:
    clocks = Clocks(1, Clock())
    clocks.begin_term()
    clocks.utc_ns((1, 2, 3))
    assert clocks.due_ns == FAR_NS
    assert not clocks.awaits_answers


# -- readings


@pytest.mark.parametrize(("age_ns", "counts"), [(RECENT_NS, True), (RECENT_NS + 1, False), (-1, False)])
def test_answer_counts_only_shortly_after_its_request(age_ns: int, counts: bool) -> None:
    node = Node()
    node.answer(2, -HOUR, age_ns=age_ns)
    assert node.error_ns() == (-HOUR - age_ns if counts else 0)


def test_overtaken_answer_is_ignored() -> None:
    node = Node()
    node.answer(2)
    node.answer(2, -HOUR, age_ns=S)
    assert node.error_ns() == 0


def test_delay_of_an_answer_does_not_set_the_estimate_back(node: Node) -> None:
    node.clock.now += 2 * S
    node.answer(2, age_ns=S)
    node.answer(3, age_ns=S)
    assert node.error_ns() == 0


def test_handshake_gives_a_first_time_but_no_recent_reading() -> None:
    node = Node()
    node.clocks.link_up(2, node.clock.true_ns() - HOUR)
    assert node.error_ns() == -HOUR
    assert node.clocks.awaits_answers


# -- the estimate


@pytest.mark.parametrize("error_ns", [HOUR, -HOUR])
def test_own_clock_is_outvoted(node: Node, error_ns: int) -> None:
    node.clock.error_ns = error_ns
    assert node.error_ns() == 0


@pytest.mark.parametrize("error_ns", [HOUR, -HOUR])
def test_estimate_jumps_only_with_a_majority(node: Node, error_ns: int) -> None:
    node.answer(2, error_ns)
    assert node.error_ns() == 0
    node.answer(3, error_ns)
    assert node.error_ns() == error_ns


def test_clocks_that_are_ahead_in_turn_are_no_majority(node: Node) -> None:
    node.answer(2, HOUR)
    assert node.asks(), "a jump is checked at once"
    node.clock.now += 10 * MS
    node.answer(3, HOUR)
    assert node.error_ns() == 0
    node.answer(2)
    assert node.error_ns() == 0


def test_minority_that_is_behind_does_not_win_while_a_voter_is_missing(node: Node) -> None:
    node.clocks.link_lost(3)
    node.answer(2, -HOUR)
    assert node.error_ns() == 0


def test_commands_wait_for_answers_for_at_most_a_second(node: Node) -> None:
    node.clock.now += RECENT_NS + 1
    node.clock.error_ns = HOUR
    assert node.error_ns() == 0, "the estimate continues"
    assert node.clocks.awaits_answers
    node.clock.now += ASK_NS
    assert node.error_ns() == 0
    assert not node.clocks.awaits_answers


# -- in an engine


def test_leader_appends_after_a_pause_when_the_members_have_answered() -> None:
    cluster = Cluster()
    for id in cluster.hosts:
        for peer in cluster.hosts.keys() - {id}:
            cluster.engine(id).link_up(peer, bytes([peer]) * 16, rules=RULES)
    cluster.elect(1)
    leader = cluster.engine(1)
    leader.clocks.start()
    leader.watch_clocks()
    cluster.settle()
    cluster.clock.now += RECENT_NS + 1
    asked = cluster.append(1, b"x")
    assert cluster.hosts[1].values() == {}
    assert cluster.deliver(is_kind(RequestClock, ClockAnswer)) == 4
    assert not leader.clocks.awaits_answers
    cluster.clock.now += 10 * MS
    leader.flush()
    cluster.settle()
    assert cluster.log_of_all() == {asked.appended.first_index: b"x"}
