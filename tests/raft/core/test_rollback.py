"""Tests a follower that has lost entries which it had acknowledged."""

from copy import deepcopy

import pytest

from tests.raft.core.cluster import Cluster
from totora.raft.core import effects as fx
from totora.raft.core.messages import AppendEntries, AppendRejected


@pytest.mark.parametrize("lost", [1, 5])
@pytest.mark.parametrize("later", [0, 3])
def test_leader_sends_lost_entries_again(lost, later):
    c = Cluster(3)
    c.elect(1)
    c.advance(200)
    copy = deepcopy(c.disks[2])
    for _ in range(lost):
        c.propose(1, b"lost")
    c.advance(200)
    acknowledged = c.leader(1).progress[2].match_index
    c.crash(2)
    for _ in range(later):
        c.propose(1, b"later")
    c.disks[2] = copy
    c.restart(2)
    c.advance(300)
    assert c.payloads(2) == [b"lost"] * lost + [b"later"] * later
    assert c.found(1, fx.RolledBack) == [fx.RolledBack(2, acknowledged)]


def test_late_rejections_do_not_count_as_rollback():
    c = Cluster(3)
    c.elect(1)
    c.propose(1, b"entry")
    c.deliver()
    index, round_then = c.leader(1).progress[2].match_index, c.leader(1).round
    term = c.nodes[1].current_term
    c.advance(300)
    c.receive(1, 2, AppendRejected(term, 1, index, 0, 0, round_then))
    c.receive(2, 1, AppendEntries(term - 1, 1, index, 0, 0, round_then + 1))
    c.deliver()
    assert c.found(1, fx.RolledBack) == []
