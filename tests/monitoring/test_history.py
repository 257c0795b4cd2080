"""The age of a leadership, the plots and the warnings that the live page shows, in simulated time."""

import pytest

from totora import Unavailable
from totora.raft.client.diagnosis import diagnose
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


def test_restart_does_not_count_stored_entries_as_new():
    with Cluster(3, seed=1) as cluster:
        leader = cluster.start().leader()
        for number in range(20):
            cluster.propose(str(number), at=leader)
        follower = min(cluster.settle().others(leader))
        cluster.kill(follower).start(follower).advance(3)
        assert cluster.status(follower).commit_index > 20
        assert {second.entries_per_s for second in cluster.host(follower).running.history()} == {0}


@pytest.mark.parametrize("writes_before", range(1, 5))
def test_every_stall_of_the_disk_is_recorded(writes_before):
    with Cluster(1, seed=1) as cluster:
        host = cluster.start().advance(2).host(1)
        host.writer.delay_ns = 100_000, 100_000
        for number in range(writes_before):
            cluster.propose(str(number))
        host.writer.stall()
        cluster.spawn(lambda node: node.propose("stalled"))
        cluster.advance(0.3)
        host.writer.resume()
        cluster.advance(2)
        history = host.running.history()
        assert max(second.write_s or 0 for second in history) >= 0.29
        assert max(second.commit_s or 0 for second in history) >= 0.29


def test_working_leader_disproves_a_lack_of_a_quorum():
    with Cluster(3, seed=1) as cluster:
        leader = cluster.start().leader()
        silent, cut_off = sorted(cluster.settle().others(leader))
        cluster.cut(leader, cut_off).advance(5)
        found = {id: cluster.status(id) for id in (leader, cut_off)} | {silent: Unavailable("no answer")}
        assert "voters answer" not in "\n".join(diagnose(found))


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_loss_of_two_voters_is_reported_as_no_quorum(fault):
    with Cluster(3, seed=1) as cluster:
        leader = cluster.start().leader()
        lost = cluster.settle().others(leader)
        getattr(cluster, fault)(*lost).advance(5)
        found = dict.fromkeys(lost, Unavailable("no answer")) | {leader: cluster.status(leader)}
        assert "\n".join(diagnose(found)).count("no quorum: 1 of 3 voters") == 1
