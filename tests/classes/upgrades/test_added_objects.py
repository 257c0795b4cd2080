"""A client need not know the version that added an object. The command line cannot know it."""

import pytest

from tests.machinery.simulated.releases import client, deploy
from totora import ConfigurationError, Since
from totora.machines import Objects
from totora.objects import Batteries, Counter, Dict, Locks, Queue
from totora.sim.world import World

pytestmark = pytest.mark.release

RELEASES = {
    "alone": lambda: [Counter(), Since(2, Batteries())],
    "with leases of version 1": lambda: [Counter(), Locks("seats"), Since(2, Batteries())],
    "with leases of another version": lambda: [Counter(), Since(2, Queue(int)), Since(3, Batteries())],
    "before a later version": lambda: [Counter(), Since(2, Batteries()), Since(3, Queue(int))],
}


def first_of(release):
    return [each for each in release() if not isinstance(each, Since)]


@pytest.mark.parametrize("release", RELEASES.values(), ids=RELEASES)
def test_client_without_since_is_accepted_once_the_version_is_in_force(release):
    async def scenario(world):
        await world.start_all()
        await world.elected()
        await deploy(world, None, 1, 2, program=lambda _: release())
        with pytest.raises(ConfigurationError, match=r"since version \d, which is not in force"):
            async with client(world, [shared := Batteries()], 1, 2):
                await shared.kv.put("early", "1")
        await deploy(world, None, 3, program=lambda _: release())
        async with client(world, [shared := Batteries(), counter := Counter()]):
            await counter.add()
            async with shared.locks.lock("nightly"):
                await shared.kv.put("key", "value")
        async with client(world, [kv := Dict(str, "kv")]):
            assert [item async for item in kv.items()] == [("key", "value")]
        for other in Dict(str, "other"), Counter("kv"), Dict(int, "kv"):
            with pytest.raises(ConfigurationError, match=r"another entry type|values of type"):
                async with client(world, [other]):
                    await (other.get() if isinstance(other, Counter) else other.get("key"))

    World(1, size=3, machine=lambda: Objects(first_of(release))).run(scenario)
