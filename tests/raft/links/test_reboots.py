"""A host that loses power closes no connection, so its peers must find out which of their streams are dead."""

import pytest

from totora.sim import Cluster

REQUESTS = {
    "none": None,
    "read": lambda node: node.index_range(1),
    "write": lambda node: node.propose("b"),
}


@pytest.mark.parametrize("request_name", REQUESTS)
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("seed", [1, *(pytest.param(each, marks=pytest.mark.slow) for each in range(2, 9))])
def test_all_links_are_up_soon_after_a_reboot(seed, role, request_name):
    """A survivor notices the end of a stream only if it sends on it, and a request may use only one of the two."""
    with Cluster(3, seed=seed) as cluster:
        cluster.start().propose("a")
        for _ in range(3):
            leader = cluster.leader()
            rebooted = leader if role == "leader" else min(cluster.others(leader))
            cluster.lose_power(rebooted).advance(0.3)
            if request := REQUESTS[request_name]:
                for id in cluster.others(rebooted):
                    cluster.spawn(request, at=id)
            cluster.start(rebooted).advance(0.2)
            for id in cluster.ids:
                assert cluster.host(id).raft.state.linked == set(cluster.others(id))
