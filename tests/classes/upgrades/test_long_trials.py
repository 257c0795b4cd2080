"""Calls wait while the leader tries a migration, so the operator must see why, and the attempt has a limit."""

from dataclasses import replace

import pytest

from tests.classes.upgrades.deployment import SETTINGS
from tests.classes.upgrades.releases import AFTER, CORRECTED, FIRST, run
from totora.classes.node.replica.tentative_migration import TentativeMigration

pytestmark = pytest.mark.release


def test_status_says_that_calls_wait_for_migrations():
    async def scenario(site):
        workers = []

        def stalled(trial, start=TentativeMigration.start):
            workers.append(trial._context.keeper)
            trial._context.keeper.stall()
            start(trial)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(TentativeMigration, "start", stalled)
            await site.roll(CORRECTED)
        (leader,) = (each for each in site.statuses() if each.role == "leader")
        assert leader.why == f"calls wait while node {leader.id} tries the migrations to version 2"
        for worker in workers:
            worker.resume()
        await site.expect(AFTER)
        assert [each.why for each in site.statuses()] == [None] * 3

    run(scenario)


def test_migration_that_exceeds_its_time_fails_on_all_members():
    slow = CORRECTED.replace("self.migrations += 1", "self.migrations += 1; spend_command_time()").replace(
        "from totora.objects", "from totora.sim.env.gate import spend_command_time\nfrom totora.objects"
    )

    async def scenario(site):
        users = site.objects[1][0]
        for _ in range(300):  # More than one step.
            await users.add("c@C")
        before = await site.view(1)
        for host in site.hosts.values():
            host.command_ns = 1_200_000_000
        await site.roll(slow)
        await site.expect(before)
        assert all("did not end within 1 s" in each.failed_migration for each in site.upgrades())

    run(scenario, settings=replace(SETTINGS, migration_timeout_s=1))


def test_slow_query_keeps_its_version_of_the_program_during_a_migration():
    first, later = (
        source.replace("self.migrations))", "self.migrations + 10 * self.program_version))")
        for source in (FIRST, CORRECTED)
    )

    async def scenario(site):
        await site.roll(first, hold=True)
        await site.roll(later, hold=True)
        site.hosts[1].query_ns = lambda: 20_000_000_000
        view = site.objects[1][0].view.using(timeout_s=60)()
        await site.world.sleep(1)
        site.hosts[1].query_ns = lambda: 0
        await site.finalize()
        assert (await site.view(1))[0] == "(['a@a', 'b'], 21)"
        assert await view == "(['a@A', 'b'], 10)"
        assert [each["call"] for each in site.events("still_running")] == ["Users.view"]

    run(scenario)
