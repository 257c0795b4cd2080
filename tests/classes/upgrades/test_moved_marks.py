"""A queue needs no mark, so the log decides which `Since` a release may give it, on old and new members alike."""

import pytest

from tests.classes.upgrades.shop import OLD, join, run
from tests.classes.upgrades.transactional_edits import changed
from totora import ConfigurationError, Since

pytestmark = pytest.mark.release


def release(version, since):
    """since: the mark of a second queue; 1: it has none."""
    queue = "Queue(int, 'jobs')" if since == 1 else f"Since({since}, Queue(int, 'jobs'))"
    command = "@command(since=2)\n    def later(self) -> None: ...\n\n    @command\n    def drop"
    edits = {"Locks()]": f"Locks(), {queue}]"}
    return changed(OLD, edits | ({"@command\n    def drop": command} if version == 2 else {}))


def jobs(cluster, id):
    last = cluster.objects[id][-1]
    return last.objects[0] if isinstance(last, Since) else last


async def deploy_and_use(cluster, source):
    await cluster.start(source, 1, 2, 3)
    await cluster.lead(1)
    await jobs(cluster, 1).put(7)


async def has_all_jobs(cluster, id):
    return await jobs(cluster, id).count() == await jobs(cluster, 1).count()


@pytest.mark.parametrize(("first", "moved"), [(1, 2), (2, 1)])
def test_mark_may_move_up_to_the_version_that_added_the_queue(first, moved):
    async def scenario(cluster):
        await cluster.world.sleep(5)
        await deploy_and_use(cluster, release(2, first))
        await join(cluster, release(2, moved))
        for id, since in (4, first), (3, moved), (3, first):
            await cluster.world.sleep(2)
            await cluster.start(release(2, since), id)
            assert await has_all_jobs(cluster, id)

    run(scenario)


@pytest.mark.parametrize("version", [1, 2])
def test_later_mark_is_refused_and_the_node_can_go_back(version):
    async def scenario(cluster):
        await cluster.world.sleep(5)
        for each in range(1, version + 1):
            await deploy_and_use(cluster, release(each, 1))
        with pytest.raises(ConfigurationError, match="jobs"):
            await cluster.start(release(2, 2), 3)
        await cluster.start(release(version, 1), 3)
        host = await join(cluster, release(2, 2))
        await cluster.world.sleep(5)
        assert not host.up
        assert "jobs is in use in version 1" in str(cluster.world.log)
        await cluster.start(release(version, 1), 4)
        assert await has_all_jobs(cluster, 4)

    run(scenario)
