"""Tests of how a follower learns the commit index: from messages of the leader, from responses to requests, and
immediately if a client waits.
"""

import pytest

from totora.raft.core import events as ev
from totora.raft.core.effects import HardState
from totora.raft.core.messages import AppendAccepted, AppendEntries

from .cluster import Cluster, entry, sent


def follower() -> Cluster:
    """Return a cluster in which server 1 follows server 2 in term 5.

    Server 1 holds an uncommitted entry and an uncommitted batch of three entries.
    """
    c = Cluster(logs={1: []}, hard_states={1: HardState(5)})
    c.receive(1, 2, AppendEntries(5, 2, 0, 0, 0, 1, (entry(1, 5), entry(2, 5, b"a", b"b", b"c"))))
    c.drop()
    return c


def commit_index(c: Cluster, id: int = 1) -> int:
    return c.nodes[id].commit_index


@pytest.fixture
def elected_cluster() -> Cluster:
    """Return a cluster of three that server 1 leads. All servers know the commit index."""
    c = Cluster(3, is_founded=True)
    c.elect(1)
    c.advance(200)
    return c


def reports(c: Cluster, to: int) -> list[int]:
    """Return the commit indexes in the messages without entries to a server."""
    calls = [envelope.message for envelope in c.in_flight(AppendEntries, to)]
    return [call.leader_commit for call in calls if isinstance(call, AppendEntries) and not call.batches]


# -- from responses to requests


def test_leader_response_commits_whole_batch() -> None:
    c = follower()
    c.step(1, ev.CommitLearned(2, 5, 1))
    assert commit_index(c) == 1
    c.step(1, ev.CommitLearned(2, 5, 3))
    assert commit_index(c) == 4


def test_answer_about_a_committed_entry_changes_nothing() -> None:
    c = follower()
    c.step(1, ev.CommitLearned(2, 5, 1))
    assert c.step(1, ev.CommitLearned(2, 5, 1)) == []
    assert commit_index(c) == 1


@pytest.mark.parametrize(("leader", "term"), [(3, 5), (2, 4), (2, 6)])
def test_response_from_other_term_is_ignored(leader: int, term: int) -> None:
    """The response may refer to another entry than the one in this log."""
    c = follower()
    c.step(1, ev.CommitLearned(leader, term, 1))
    assert commit_index(c) == 0


def test_response_commits_only_verified_entries() -> None:
    """This log has entries of an earlier term at the same indexes. The leader's entries are still in transit."""
    c = Cluster(logs={1: [1, 2, 2]}, hard_states={1: HardState(5)})
    c.receive(1, 2, AppendEntries(5, 2, 1, 1, 1, 1))
    c.step(1, ev.CommitLearned(2, 5, 2))
    assert commit_index(c) == 1
    effects = c.receive(1, 2, AppendEntries(5, 2, 1, 1, 1, 1, (entry(2, 5),)))
    assert sent(effects) == [(2, AppendAccepted(5, 2, 2, 1, awaits_commit=True))], "it asks to be told"


def test_entry_arriving_after_commit_notice_is_committed() -> None:
    """A heartbeat arrives before the entries, which use another connection."""
    c = follower()
    c.receive(1, 2, AppendEntries(5, 2, 4, 5, 5, 1))
    assert commit_index(c) == 4
    c.receive(1, 2, AppendEntries(5, 2, 4, 5, 4, 1, (entry(5, 5),)))
    assert commit_index(c) == 5


# -- because a client waits


def test_commits_are_pushed_only_to_waiting_followers(elected_cluster: Cluster) -> None:
    c = elected_cluster
    c.step(2, ev.CommitAwaited())
    c.advance(200)
    c.propose(1, b"x")
    c.deliver(lambda e: not (isinstance(e.message, AppendEntries) and not e.message.batches))
    assert reports(c, 2) == [commit_index(c, 1)]
    assert reports(c, 3) == []


def test_new_waiter_learns_of_in_flight_commit(elected_cluster: Cluster) -> None:
    """The follower has already sent its acknowledgement.

    It requests the commit index now and does not wait for the next message.
    """
    c = elected_cluster
    c.propose(1, b"x")
    c.deliver()
    assert (commit_index(c, 1), commit_index(c, 2)) == (2, 1)
    c.step(2, ev.CommitAwaited())
    c.deliver()
    assert commit_index(c, 2) == 2


def test_commit_notices_stop_after_waiting_ends(elected_cluster: Cluster) -> None:
    c = elected_cluster
    c.step(2, ev.CommitAwaited())
    c.advance(200)
    notified = []
    for number in range(20):
        c.propose(1, b"%d" % number)
        c.deliver(lambda e: not (isinstance(e.message, AppendEntries) and not e.message.batches))
        notified.append(len(reports(c, 2)))
        c.deliver()
    assert notified[0] == 1
    assert notified[-1] == 0
