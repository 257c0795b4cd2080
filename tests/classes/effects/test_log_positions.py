"""Snapshots, restarts and changes of the leader at each place in a log with effects."""

import asyncio

import pytest

from tests.classes.effects.ledger import Ledgers, kinds
from tests.machinery import probe
from totora.raft.core.batch import Kind
from totora.state.execution import pacing


@pytest.fixture
def small_pieces(monkeypatch):
    for name in "PIECE_BYTES", "STEP_BYTES", "UNCOMMITTED_BYTES":
        monkeypatch.setattr(pacing, name, 500)


def logged(cluster, name):
    return [fields for _, _, event, fields in cluster.world.log if event == name]


@pytest.mark.slow
@pytest.mark.usefixtures("small_pieces")
def test_snapshot_that_is_due_among_effects_includes_their_calls():
    async def scenario(cluster):
        await cluster.ledger(1).fill(1_000, "row")
        await cluster.world.until(lambda: len(logged(cluster, "snapshotted")) >= 3, within_s=5)
        assert not logged(cluster, "snapshot_failed")
        assert len({fields["index"] for fields in logged(cluster, "snapshotted")}) == 1
        for host in cluster.hosts.values():
            host.kill()
        await cluster.start(1, 2, 3)
        assert len((await cluster.settled())[0].numbers) == 1_000

    Ledgers(snapshot_bytes=4_096).run(scenario)


@pytest.mark.usefixtures("small_pieces")
def test_requested_snapshot_waits_for_the_calls_of_committed_effects():
    async def scenario(cluster):
        leader = cluster.hosts[cluster.leader]
        filled = cluster.ledger(leader.id).fill(1_000, "row")
        await cluster.world.until(lambda: kinds(leader).count(Kind.EFFECTS) > 5, step_s=0.001)
        assert not filled.done()
        await asyncio.gather(leader.running.snapshot(), filled)
        assert logged(cluster, "snapshotted")[0]["index"] == leader.raft.log.summary.last_user_index

    Ledgers().run(scenario)


def test_leader_that_returns_has_forgotten_its_uncommitted_commands():
    async def scenario(cluster):
        world, first = cluster.world, cluster.leader
        await cluster.ledger(first).pay(1)
        world.isolate(first)
        await asyncio.gather(cluster.ledger(first).pay.using(timeout_s=0.5)(10), return_exceptions=True)
        await world.until(lambda: world.leader() not in (None, cluster.hosts[first]))
        other = await world.elected_among(*cluster.hosts.keys() - {first})
        await cluster.ledger(other.id).pay(100)
        world.heal()
        await world.elected()
        await other.running.transfer(first)
        await cluster.ledger(first).pay(1_000)
        ledger = (await cluster.settled())[0]
        assert await ledger.reached(0) == sum(each.cents for each in await ledger.all_receipts())

    Ledgers().run(scenario)


def test_new_leader_applies_its_log_before_it_executes_a_command():
    async def scenario(cluster):
        successor = cluster.hosts[cluster.follower]
        applier = probe.applier(successor.running)
        await cluster.ledger(successor.id).pay(100)  # So it has the catalog, and lacks only the next command.
        applier.pause()
        await cluster.ledger(cluster.leader).pay(1)
        await cluster.hosts[cluster.leader].running.transfer(successor.id)
        paid = cluster.ledger(successor.id).pay(10)
        await cluster.world.sleep(0.5)
        applier.resume()
        await paid
        assert await (await cluster.settled())[0].reached(0) == 111

    Ledgers().run(scenario)


def test_nobody_sees_a_command_before_its_commit():
    async def scenario(cluster):
        ledger = cluster.ledger(cluster.leader)
        await ledger.pay(1)
        cluster.world.isolate(cluster.leader)
        calls = ledger.pay(10), ledger.pay(-1)
        await cluster.world.sleep(0.5)
        assert not any(call.done() for call in calls)
        assert len(ledger.receipts) == 1
        cluster.world.heal()
        await asyncio.gather(*calls, return_exceptions=True)

    Ledgers().run(scenario)
