"""A long command slows its leader's event loop down. That is no reason to hand over."""

import pytest

from tests.effects.ledger import Ledgers

SECOND_NS = 10**9


@pytest.mark.parametrize("stays_slow", [False, True])
def test_leader_hands_over_only_if_it_is_still_slow_after_a_long_command(stays_slow):
    async def scenario(cluster):
        world, leader = cluster.world, cluster.hosts[cluster.leader]
        leader.query_ns = iter([12 * SECOND_NS, *[0] * 100]).__next__
        paid = cluster.ledger(leader.id).pay.using(timeout_s=60)(1)
        for _ in range(30):
            if stays_slow or not paid.done():
                leader.pause()
            await world.sleep(0.4)
            leader.resume()
            await world.sleep(0.6)
        await paid
        assert (cluster.leader != leader.id) == stays_slow

    Ledgers().run(scenario)
