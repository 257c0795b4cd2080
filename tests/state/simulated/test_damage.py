"""No repair replaces two good states by a damaged one, whichever node has the damage."""

import re
from contextlib import suppress
from dataclasses import replace

import pytest

from tests.machinery import probe
from tests.sqlite.files import damage_rows
from totora import RepairFailed, ReplayMismatch, Settings, SqliteMachine, command
from totora.sim import World


class Counters(SqliteMachine):
    tables = "CREATE TABLE counters (name TEXT PRIMARY KEY, count INTEGER)"


class Applied(Counters):
    def apply(self, name: str) -> int:
        self.db.execute("UPDATE counters SET count = count + 1")
        self.db.execute("INSERT OR IGNORE INTO counters VALUES (?, 0)", (name,))
        return self.db.execute("SELECT count(*) FROM counters").fetchone()[0]

    def query(self, _: None) -> None:
        pass


class Recorded(Counters):
    @command
    def add(self, name: str) -> None:
        self.db.execute("UPDATE counters SET count = count + 1")
        self.db.execute("INSERT OR IGNORE INTO counters VALUES (?, 0)", (name,))


def sql(host, statement):
    return damage_rows(host.machine, statement)


def holders(world):
    hosts = (host for host in world.hosts.values() if host.up)
    return [host.id for host in hosts if sql(host, "SELECT 1 FROM counters WHERE name = 'will'")]


async def add(host, name):
    await (host.machine.add(name) if isinstance(host.machine, Recorded) else host.running.apply(name))


async def damage(world, chosen):
    await world.start_all()
    leader = await world.elected()
    await add(leader, "will")
    await world.sleep(7)
    sql(chosen(leader), "DELETE FROM counters")
    return leader


async def follow_advice(world):
    for host in world.hosts.values():
        for id in re.findall(r"`totora repair --id (\d)`", host.running.status().why or "")[:1]:
            with suppress(RepairFailed):
                await world.hosts[int(id)].running.repair()


def run(machine, scenario):
    World(1, machine=machine, settings=Settings(heartbeat_s=0.3, segment_bytes=1 << 16)).run(scenario)


@pytest.mark.slow
def test_advice_gives_a_damaged_leader_the_rows_of_the_halted_majority():
    async def scenario(world):
        leader = await damage(world, lambda leader: leader)
        for name in "ab":
            await add(leader, name)
        await world.sleep(2)
        assert "probably damaged" in leader.running.status().why
        await follow_advice(world)
        await add(leader, "c")
        await world.sleep(8)
        assert holders(world) == [1, 2, 3]
        assert [host.running.status().why for host in world.hosts.values()] == [None] * 3
        assert len(leader.running.status().replaced) == 1

    run(Recorded, scenario)


@pytest.mark.slow
def test_replay_takes_the_side_of_the_member_that_agrees_with_it():
    async def scenario(world):
        leader = await damage(world, lambda leader: leader)
        follower = next(host for host in world.hosts.values() if host is not leader)
        await follower.stop()
        await add(leader, "a")
        await world.sleep(8)
        await follower.start()
        await world.sleep(5)
        assert len(holders(world)) == 2
        assert leader.running.status().quarantined

    run(Applied, scenario)


def test_halted_copy_counts_as_one_with_its_source():
    async def scenario(world):
        damaged = await damage(world, lambda leader: leader)
        copy, good = (host for host in world.hosts.values() if host is not damaged)
        await copy.running.repair(damaged.id)
        await damaged.running.transfer(good.id)
        await add(good, "a")
        await world.sleep(2)
        assert f"--from {good.id}" in good.running.status().why
        with pytest.raises(RepairFailed, match="no majority agrees"):
            await good.running.repair()
        assert holders(world) == [good.id]

    run(Recorded, scenario)


def test_deployed_node_waits_for_a_slow_member():
    async def scenario(world):
        leader = await damage(world, lambda leader: leader)
        slow, deployed = (host for host in world.hosts.values() if host is not leader)
        await deployed.stop()
        applier = probe.replica(slow.running).context.applier
        applier.pause()
        await add(leader, "a")
        await world.sleep(1.5)
        world.machine = type("Applied", (Applied,), {"__module__": "edited_release", "edit": 1})
        await deployed.start()
        await world.sleep(4)
        applier.resume()
        await world.sleep(6)
        assert holders(world) == [slow.id, deployed.id]

    run(Applied, scenario)


@pytest.mark.slow
def test_repair_without_progress_fails_and_leaves_no_file(monkeypatch):
    monkeypatch.setattr("totora.state.replica.repairing.repair.STALL_NS", 2_000_000_000)

    async def scenario(world):
        await world.start_all()
        await add(await world.elected(), "will")
        await world.sleep(1)
        node = world.hosts[1].running
        transfers = probe.replica(node).context.engine.snapshots
        transfers.chunk_kept = lambda *_: None
        with pytest.raises(RepairFailed, match="no progress"):
            await node.repair(2)
        await world.sleep(1)
        assert not [name for name in world.hosts[1].disk.list() if name.endswith((".tmp", ".replaced"))]
        del transfers.chunk_kept
        copies = [(await node.repair(source)).copy for source in (2, 3)]
        assert list(node.status().replaced) == copies
        assert len(set(copies)) == 2

    run(Applied, scenario)


def adder(factor):
    def apply(self, number: int) -> int:
        return factor * number

    def query(self, _: None) -> None:
        pass

    return type("Adder", (), {"__module__": "edited_release", "edit": factor, "apply": apply, "query": query})


@pytest.mark.slow
@pytest.mark.parametrize("keeps_option", [False, True])
def test_accepted_replay_is_stored_with_its_results(keeps_option):
    async def scenario(world):
        host = world.hosts[1]
        await (await host.start()).apply(3)
        await host.stop()
        world.machine = adder(2)
        with pytest.raises(ReplayMismatch) as refusal:
            await host.start()
        for accepted in (refusal.value.index, refusal.value.index * keeps_option):
            world.settings = replace(world.settings, accept_replay=accepted)
            await (await host.start()).query(None)
            await world.sleep(1)
            assert not host.running.status().diverged
            await host.stop()
        world.machine = adder(5)
        with pytest.raises(ReplayMismatch, match="accept-replay"):
            await host.start()

    World(1, size=1, machine=adder(1)).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["space", "number"])
def test_repair_is_refused_before_a_replaced_state_is_deleted(limit, monkeypatch):
    async def scenario(world):
        await world.start_all()
        await add(await world.elected(), "will")
        await world.sleep(1)
        host = world.hosts[1]
        copies = [(await host.running.repair(2)).copy for _ in range(5)]
        await host.stop()
        await host.start()
        await world.sleep(3)
        names = [path.rpartition("/")[2] for path in copies]
        with monkeypatch.context() as patch:
            if limit == "space":
                used_bytes = sum(host.disk.open(name).size() for name in names)
                patch.setattr(type(host.disk), "free_bytes", lambda _: 3 * used_bytes)
            else:
                patch.setattr("totora.state.replica.repairing.replaced.FILES_MAX", 5)
            with pytest.raises(RepairFailed, match=r"no room .* the 5 of earlier repairs"):
                await host.running.repair(2)
            assert list(host.running.status().replaced) == copies
            assert {name for name in host.disk.list() if name.endswith(".replaced")} == set(names)
            host.disk.remove(names[0])
            await world.sleep(11)
            assert list(host.running.status().replaced) == copies[1:]
        await host.running.repair(2)
        assert holders(world) == [1, 2, 3]

    run(Applied, scenario)
