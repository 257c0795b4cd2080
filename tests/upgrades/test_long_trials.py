"""Calls wait while the leader tries a migration, so the operator must see why."""

import pytest

from tests.upgrades.releases import AFTER, CORRECTED, run
from totora.aio.server.replica.trial import Trial


def test_status_says_that_calls_wait_for_migrations():
    async def scenario(site):
        workers = []

        def stalled(trial, start=Trial.start):
            workers.append(trial._context.keeper)
            trial._context.keeper.stall()
            start(trial)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Trial, "start", stalled)
            await site.roll(CORRECTED)
        (leader,) = (each for each in site.statuses() if each.role == "leader")
        assert leader.why == f"calls wait while node {leader.id} tries the migrations to version 2"
        for worker in workers:
            worker.resume()
        await site.expect(AFTER)
        assert [each.why for each in site.statuses()] == [None] * 3

    run(scenario)
