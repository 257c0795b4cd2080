"""A leader replaces damaged snapshots, even if nothing can be committed until a follower has one."""

import pytest

from totora import Settings
from totora.sim.workloads.key_value import Command, KeyValue, Put
from totora.sim.world import World

pytestmark = pytest.mark.slow

DAMAGES = {
    "flipped": lambda disk, name: disk.flip(name, 100),
    "cut": lambda disk, name: disk.truncate(name, 100),
    "deleted": lambda disk, name: disk.remove(name),
}


@pytest.mark.parametrize("files", [1, 2])
@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("is_plain", [False, True], ids=["machine", "log"])
def test_damaged_snapshot_is_replaced(is_plain, damage, files):
    """A state machine sends its newest snapshot, and a plain log its oldest."""
    value = "x" * 500 if is_plain else Put("key", "x" * 500)

    async def scenario(world):
        await world.start_all()
        leader = await world.elected()
        lagging, other = (host for host in world.hosts.values() if host is not leader)
        await lagging.stop()
        for _ in range(30):
            entry = await leader.running.propose(value)
        await world.sleep(1)
        names = sorted(name for name in leader.disk.list() if name.endswith(".snapshot"))
        for name in names[:files] if is_plain else names[-files:]:
            DAMAGES[damage](leader.disk, name)
        await lagging.start()
        await other.stop()
        await world.sleep(45)
        assert lagging.running.status().commit_index >= entry.index, "the follower catches up"
        assert {fields["node"] for _, _, event, fields in world.log if event == "snapshot_damaged"} == {
            leader.id
        }
        await leader.stop()
        await leader.start()
        await leader.running.propose(value, timeout_s=30)

    options = {} if is_plain else {"machine": KeyValue, "entry_type": Command}
    World(1, settings=Settings(segment_bytes=4_096, snapshot_bytes=4_000), **options).run(scenario)
