"""A log without a state machine accepts a new form of entry at once, so its errors say in which order to upgrade."""

import msgspec
import pytest

from totora import ConfigurationError, DecodeFailed, evolved
from totora.sim.world import World

pytestmark = pytest.mark.slow

ORDER = "upgrade all readers of the log before any writer"


class Opened(msgspec.Struct, tag=True):
    account: str


class Moved(msgspec.Struct, tag=True):
    account: str


class Unmarked(msgspec.Struct, tag=True):
    account: str


@evolved(since=2)
class Closed(msgspec.Struct, tag=True):
    account: str


def test_errors_say_that_readers_come_first():
    async def scenario(world):
        await world.start_all()
        await (await world.elected()).running.propose(Opened("ann"))
        upgraded, old = world.hosts[1], world.hosts[2]
        await upgraded.stop()
        world.entry_type = Opened | Moved | Unmarked
        with pytest.raises(ConfigurationError, match=rf"@evolved\(since=2\).*{ORDER}"):
            await upgraded.start()
        world.entry_type = Opened | Moved | Closed
        await upgraded.start()
        entry = await upgraded.running.propose(Closed("ann"), timeout_s=30)
        with pytest.raises(DecodeFailed, match=ORDER):
            await anext(old.running.watch(entry.index))
        with pytest.raises(DecodeFailed, match=ORDER):
            await old.running.index_range(entry.index)

    World(1, entry_type=Opened | Moved).run(scenario)
