"""The age of a leadership and the rate of entries, which the live page shows, in simulated time."""

import pytest

from totora.sim import Cluster


def test_leader_that_is_elected_again_begins_a_new_leadership():
    with Cluster(3, seed=1) as cluster:
        leader = cluster.start().leader()
        followers = cluster.settle().advance(5).others(leader)
        assert cluster.status(leader).leading_s >= 5
        assert {cluster.status(id).leading_s for id in followers} == {None}

        for id in followers:
            cluster.kill(id)
        # With this entry, the old leader has the newest log, so the other node cannot win.
        cluster.spawn(lambda node: node.propose("a", timeout_s=60), at=leader)
        cluster.advance(20)
        node = cluster.world.hosts[leader].running
        assert (cluster.status(leader).leading_s, node.leader_since_s) == (None, 0)

        assert cluster.start(min(followers)).leader() == leader
        cluster.advance(2)
        assert cluster.status(leader).leading_s == node.leader_since_s == pytest.approx(2, abs=0.5)


def test_first_fraction_of_a_second_does_not_inflate_the_rate():
    with Cluster(1, seed=1) as cluster:
        cluster.advance(0.75).start().advance(3)
        history = cluster.world.hosts[1].running.history()
        assert max(second.entries_per_s for second in history) == pytest.approx(cluster.status(1).last_index)
