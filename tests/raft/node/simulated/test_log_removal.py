"""A node removes a long log in parts, because its writes wait during each part."""

from collections import Counter

import pytest

from totora.raft.storage.segment import number_of
from totora.sim.workloads.key_value import Command, KeyValue, Put
from totora.sim.world import SEGMENT_BYTES, World

pytestmark = pytest.mark.slow

FILES_MAX = 2


def test_long_log_is_removed_completely_and_in_parts(monkeypatch):
    monkeypatch.setattr("totora.raft.storage.wal.REMOVAL_BYTES", FILES_MAX * SEGMENT_BYTES)

    async def scenario(world):
        await world.start_all()
        host = await world.until(world.leader)
        removed = Counter()

        def count(what, name):
            if what == "remove" and number_of(name) is not None:
                removed[world.loop.now_ns] += 1  # All work of one job happens at one instant.

        host.disk.fault = count
        for _ in range(20):
            await host.running.apply(Put("key", "x" * (SEGMENT_BYTES // 2)))
        for _ in range(2):  # The log is kept from the older one of two snapshots on.
            await host.running.apply(Put("key", "small"))
            await host.running.snapshot()
        await world.sleep(1)

        assert removed.total() > 3 * FILES_MAX
        assert max(removed.values()) == FILES_MAX
        assert sum(number_of(name) is not None for name in host.disk.list()) == 1
        await world.stop_all()

    World(1, machine=KeyValue, entry_type=Command).run(scenario)
