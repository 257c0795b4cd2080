"""With equal rows, rests never take the WAL to a limit that it keeps without them. All durations are simulated."""

import asyncio

import pytest

from tests.machinery import probe
from totora import Settings, SqliteMachine
from totora.sim.env.clock import MS
from totora.sim.world import World
from totora.sqlite import store
from totora.sqlite.saving import reading
from totora.state.replica.pacing import Pacing

pytestmark = pytest.mark.slow

SNAPSHOT_BYTES = 256 << 10
ROWS = 120
"""Each is one step of the save. A single rest is taken before its cost is known, so it must be a small share."""
ROW_BYTES = 1_000


class Notes(SqliteMachine):
    tables = "CREATE TABLE notes (text); CREATE TABLE sizes (size)"

    def query(self, _: None) -> None:
        pass

    def apply(self, data: bytes) -> None:
        if data == b"fill":
            self.db.executemany("INSERT INTO notes VALUES (?)", [[bytes(ROW_BYTES)]] * ROWS)
        self.db.execute("INSERT INTO sizes VALUES (?)", [len(data)])


@pytest.fixture(autouse=True)
def slow_rows(monkeypatch):
    rows = reading.Reader.rows

    def slowly(self, layout):
        for part in rows(self, layout):
            asyncio.get_running_loop().spend(20 * MS)
            yield part

    monkeypatch.setattr(reading, "PART_BYTES", ROW_BYTES)
    monkeypatch.setattr(reading.Reader, "rows", slowly)


def save_beside_writes(earlier_writes):
    """Return the size of the WAL after a regular snapshot, and for how long that has rested."""
    found = []

    async def scenario(world):
        await world.start_all()
        leader = await world.elected()
        await world.sleep(3)
        node, saver = leader.running, probe.replica(leader.running).context.saver
        for data in b"fill", *[b"a"] * earlier_writes, bytes(SNAPSHOT_BYTES):
            await node.apply(data)
        await world.until(lambda: saver.is_busy)
        job, writes = saver._job, []
        while not job.is_read:
            writes.append(node.apply(b"a"))
            await world.sleep(0.02)
        found.extend([leader.machine.__totora_file__().wal_bytes, job.rested_ns])
        await asyncio.gather(*writes)
        await world.until(lambda: job.snapshot)

    settings = Settings(segment_bytes=1 << 20, snapshot_bytes=SNAPSHOT_BYTES)
    World(1, size=1, machine=Notes, settings=settings).run(scenario)
    return found


@pytest.mark.parametrize("earlier_writes", [0, 10])
def test_rests_do_not_take_the_wal_beyond_its_limit(monkeypatch, earlier_writes):
    with monkeypatch.context() as patch:
        patch.setattr(Pacing, "gives_way", lambda _: False)
        unpaced_bytes, _ = save_beside_writes(earlier_writes)
    rests_ns = []
    for room in 1.05, 1.5, 10:
        monkeypatch.setattr(store, "WAL_BYTES_MAX", int(room * unpaced_bytes))
        wal_bytes, rested_ns = save_beside_writes(earlier_writes)
        assert wal_bytes <= store.WAL_BYTES_MAX
        rests_ns.append(rested_ns)
    assert rests_ns[0] < rests_ns[1] < rests_ns[2], "a save still rests as far as the WAL has room"
