"""The leader's log and status tell the truth about a member whose process is frozen."""

import pytest

from totora import Settings
from totora.sim import Cluster

pytestmark = pytest.mark.slow


def events_about_peers(cluster, id):
    events = cluster.world.hosts[id].running.events()
    return [(each.event, each.fields["peer"]) for each in events if each.event.startswith("peer_")]


def test_idle_leader_logs_a_frozen_follower_once_and_its_return():
    with Cluster(3, seed=1) as cluster:
        leader = cluster.start().leader()
        frozen = max(cluster.settle().others(leader))
        cluster.pause(frozen).advance(11)
        assert events_about_peers(cluster, leader) == [("peer_silent", frozen)]
        cluster.resume(frozen).advance(10)
        assert events_about_peers(cluster, leader) == [("peer_silent", frozen), ("peer_answers", frozen)]


def test_follower_is_not_silent_between_rare_heartbeats():
    settings = Settings(heartbeat_s=8, election_min_s=40, election_max_s=80)
    with Cluster(3, seed=1, settings=settings) as cluster:
        leader = cluster.start().advance(90).leader()
        assert events_about_peers(cluster.advance(30), leader) == []


@pytest.mark.parametrize("later_entries", [0, 8])
def test_new_leader_names_the_entry_that_it_tries_to_send_to_the_frozen_one(later_entries):
    with Cluster(3, seed=1) as cluster:
        frozen = cluster.start().leader()
        for value in "abcdef":
            last_index = cluster.propose(value).index
        cluster.settle().pause(frozen).advance(3)
        (leader,) = (id for id in cluster.others(frozen) if cluster.role(id) == "leader")
        for second in range(8):
            if second < later_entries:
                cluster.propose("later", at=leader)
            cluster.advance(1)
        stall = f"replicating to node {frozen} at entry {last_index + 1}:"
        assert any(stall in each for each in cluster.status(leader).faults)
