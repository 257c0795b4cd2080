"""The leader alone executes a command, and all nodes apply its effects."""

import asyncio

import pytest

from support.ports import free_addresses
from tests.classes.effects.ledger import RUNS, Ledger, Ledgers, Overdrawn, kinds
from totora import CommandInterrupted, ConfigurationError, EntryTooLarge, KeyReused, Node, Replicated, command
from totora.classes.node.execution import job, stages
from totora.raft.core.batch import Kind
from totora.state.execution import pacing

pytestmark = pytest.mark.slow

SECOND_NS = 10**9


@pytest.mark.parametrize("place", ["leader", "follower"])
def test_command_runs_once_and_all_nodes_have_its_effects(place):
    async def scenario(cluster):
        ledger = cluster.ledger(getattr(cluster, place))
        waiting = ledger.reached(6)
        receipts = await asyncio.gather(*(ledger.pay(cents) for cents in (1, 2, 3)))
        with pytest.raises(Overdrawn, match="-5"):
            await ledger.pay(-5)
        assert await waiting == 6
        ledger, mails, _ = await cluster.settled()
        ids = [each.id for each in receipts]
        assert await ledger.all_receipts() == sorted(receipts, key=lambda each: each.id)
        assert Ledger.paid.events(ledger) == ids
        assert [job.value.decode() for job in mails.machine.jobs.values()] == list(map(str, ids))
        for host in cluster.hosts.values():
            host.kill()
        await cluster.start(1, 2, 3)
        await cluster.world.elected()
        assert len(await (await cluster.settled())[0].all_receipts()) == 3
        assert RUNS["pay"] == 4

    Ledgers().run(scenario)


def test_jobs_of_clients_and_of_commands_in_one_request_get_different_ids():
    async def scenario(cluster):
        ledger, mails, _ = cluster.objects[cluster.follower]
        await ledger.pay(1)
        calls = (mails.put("a"), ledger.pay_later(1, 60), mails.put("b", delay_s=60), ledger.pay_later(1, 60))
        await asyncio.gather(*calls, mails.put.using(key="k")("c"), ledger.pay(1))
        ledger, mails, _ = await cluster.settled()
        assert sorted(mails.machine.jobs) == list(range(1, 8))
        assert len(ledger.__totora__.group.objects["(timers)"].dues) == 5

    Ledgers().run(scenario)


def test_timers_run_once_at_the_leader_unless_they_are_cancelled():
    async def scenario(cluster):
        ledger = cluster.ledger(cluster.follower)
        _, _, timer = await asyncio.gather(*(ledger.pay_later(cents, 1) for cents in (1, -1, 100)))
        assert await asyncio.gather(ledger.cancel(timer), ledger.cancel(timer)) == [True, False]
        await cluster.world.sleep(3)
        ledger, mails, _ = await cluster.settled()
        assert (await ledger.reached(0), RUNS["pay"], (await mails.count()).waiting) == (1, 2, 4)
        assert [id for _, id, event, _ in cluster.world.log if event == "timer_failed"] != []

    Ledgers().run(scenario)


def test_idempotency_key_gives_the_first_outcome():
    async def scenario(cluster):
        one, other = cluster.ledger(cluster.follower).pay, cluster.ledger(cluster.leader).pay
        first, again = await asyncio.gather(one.using(key="a")(1), one.using(key="a")(1))
        assert first == again == await other.using(key="a")(1)
        with pytest.raises(KeyReused):
            await other.using(key="a")(2)
        for pay in one, other:
            with pytest.raises(Overdrawn):
                await pay.using(key="b")(-1)
        assert RUNS["pay"] == 2

    Ledgers().run(scenario)


@pytest.mark.parametrize("interrupts", [False, True])
def test_large_effects_are_appended_in_pieces_and_applied_together(interrupts, monkeypatch):
    monkeypatch.setattr(pacing, "PIECE_BYTES", 500)
    monkeypatch.setattr(pacing, "STEP_BYTES", 1_000)
    monkeypatch.setattr(pacing, "UNCOMMITTED_BYTES", 1_000)

    async def scenario(cluster):
        leader = cluster.hosts[cluster.leader]
        ledger = cluster.ledger(cluster.follower)
        filled = ledger.fill.using(timeout_s=60)(3_000, "row")
        await cluster.world.until(lambda: kinds(leader).count(Kind.EFFECTS) > 5)
        assert {len(each[0].numbers) for each in cluster.objects.values()} == {0}
        if interrupts:
            leader.kill()
            await cluster.start(leader.id)
        await filled
        assert await ledger.thin() == 1_500
        assert list((await cluster.settled())[0].numbers) == list(range(0, 3_000, 2))

    Ledgers().run(scenario)


def test_command_with_too_large_effects_fails(monkeypatch):
    monkeypatch.setattr(job, "EFFECTS_BYTES_MAX", 1_000)

    async def scenario(cluster):
        ledger = cluster.ledger(1)
        await ledger.fill(2, "a")
        with pytest.raises(EntryTooLarge, match="what the command changes"):
            await ledger.fill(1_000, "b")
        assert await ledger.thin() == 1
        assert dict((await cluster.settled())[0].numbers) == {0: "a"}

    Ledgers().run(scenario)


def test_leader_takes_a_new_state_from_time_to_time(monkeypatch):
    monkeypatch.setattr(stages, "RENEW_CALLS", 3)

    async def scenario(cluster):
        async def pay(id):
            for _ in range(10):
                await cluster.ledger(id).pay(1)

        await asyncio.gather(*map(pay, cluster.hosts))
        assert (await (await cluster.settled())[0].reached(0), RUNS["pay"]) == (30, 30)

    Ledgers().run(scenario)


def test_slow_command_costs_no_leadership_and_lets_leases_be_renewed():
    async def scenario(cluster):
        leader = cluster.hosts[cluster.leader]
        term = leader.running.status().term
        leader.query_ns = lambda: 20 * SECOND_NS
        paid = cluster.ledger(leader.id).pay.using(timeout_s=60)(1)
        async with cluster.objects[cluster.follower][2].lock("a", ttl_s=3) as held:
            await cluster.world.sleep(15)
            assert not paid.done()
            assert held.is_held
        leader.query_ns = lambda: 0
        await paid
        assert (leader.running.status().term, RUNS["pay"]) == (term, 1)
        assert any(event == "still_running" for _, _, event, _ in cluster.world.log)

    Ledgers().run(scenario)


def test_command_fails_without_an_effect_when_its_time_is_over():
    async def scenario(cluster):
        leader, ledger = cluster.hosts[cluster.leader], cluster.ledger(cluster.follower)
        leader.query_ns = iter([100 * SECOND_NS, *[0] * 100]).__next__
        outcomes = await asyncio.gather(ledger.pay(1), ledger.pay(2), return_exceptions=True)
        assert isinstance(outcomes[0], CommandInterrupted)
        assert await (await cluster.settled())[0].all_receipts() == [outcomes[1]]

    Ledgers(command_timeout_s=2).run(scenario)


def test_program_with_a_plain_class_cannot_choose_the_leader():
    class Plain(Replicated):
        @command
        def change(self) -> None:
            pass

    with (
        pytest.raises(ConfigurationError, match="Plain is a plain one"),
        Node(1, free_addresses(1), objects=[Ledger(), Plain()], execute_on="leader", data_dir=":memory:"),
    ):
        pass
