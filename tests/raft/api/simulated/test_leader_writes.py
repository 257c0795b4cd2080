"""`lead.apply`, `lead.propose` and `through(lead)` append only in the term of their block, in simulated time."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress

import msgspec
import pytest

from tests.mutants import seeded_bug
from totora import (
    CommandFailed,
    ConfigurationError,
    InvalidRequest,
    LeaseLost,
    OutcomeUnknown,
    Overloaded,
    SqliteMachine,
    VersionTooNew,
    command,
    evolved,
    query,
)
from totora.raft.session import proposals
from totora.sim import Cluster, Plan, World, simulate
from totora.sim.workloads.flood import COMMAND_S, Press
from totora.sim.workloads.leader_jobs import JobCluster, NoteRows, Notes
lazy from tests.mutants.catalogue import BUGS


class Site:
    """Sends numbers to one kind of state, and reads them."""

    def __init__(self, cluster, kind):
        self.cluster, self.kind = cluster, kind
        self.rows = cluster.attach(NoteRows()) if kind is NoteRows else None

    def enter(self, id=None):
        """Return the `lead` of a block that stays open until the leadership ends."""
        leads = []

        async def stay(node):
            with suppress(LeaseLost):
                async with node.leading() as lead:
                    leads.append(lead)
                    await asyncio.Event().wait()

        self.cluster.spawn(stay, at=id or self.cluster.leader())
        return self.cluster.expect(lambda: leads and leads[0], "the block begins")

    def write(self, lead, number, timeout_s=30):
        if self.kind is NoteRows:
            return self.rows.note.using(timeout_s=timeout_s).through(lead)(number)
        return (lead.apply if self.kind else lead.propose)(number, timeout_s=timeout_s)

    def spawn(self, lead, number, at):
        return self.cluster.spawn(lambda _: self.write(lead, number), at=at)

    async def read(self, node):
        if self.kind is NoteRows:
            return await self.rows.numbers()
        return await node.query(None) if self.kind else [entry.value for entry in await node.index_range(1)]


@pytest.fixture(params=[None, Notes, NoteRows], ids=["log", "machine", "methods"])
def site(request):
    with Cluster(3, machine=request.param, entry_type=None if request.param else int) as cluster:
        yield Site(cluster.start(), request.param)


def failures(node):
    metric = next(each for each in node.metrics() if each.name == "totora_failed_requests")
    return {each.labels["error"]: each.value for each in metric.samples if each.labels["request"] == "write"}


def test_write_of_a_deposed_leader_never_reaches_its_successor(site):
    cluster = site.cluster
    old, lead = cluster.leader(), site.enter()
    site.spawn(lead, 1, old).result()
    cluster.partition({old})
    late = site.spawn(lead, 2, old)
    cluster.advance(5).heal().advance(5)
    assert cluster.call(site.read) == [1]
    assert isinstance(late.error, OutcomeUnknown)
    with pytest.raises(LeaseLost):
        site.spawn(lead, 3, old).result()


def test_write_of_a_paused_leader_never_reaches_its_successor(site):
    cluster = site.cluster
    old, lead = cluster.leader(), site.enter()
    cluster.pause(old)
    late = site.spawn(lead, 1, old)
    cluster.advance(5).resume().advance(5)
    assert isinstance(late.error, LeaseLost | OutcomeUnknown)
    assert cluster.call(site.read) == []


def test_write_that_the_successor_commits_is_unknown_and_precedes_its_job(site):
    async def first_read(node):
        async with node.leading():
            return await site.read(node)

    cluster = site.cluster
    old, lead = cluster.leader(), site.enter()
    jobs = [cluster.spawn(first_read, at=id) for id in cluster.others(old)]
    for id in cluster.others(old):  # The followers get the entry, but their answers are lost.
        cluster.cut(id, old, one_way=True)
    write = site.spawn(lead, 1, old)
    cluster.advance(0.5).partition({old}).advance(5)
    assert isinstance(write.error, OutcomeUnknown)
    assert [job.result() for job in jobs if job.done] == [[1]]


def test_ended_block_cannot_write_although_its_node_leads(site):
    async def job(node):
        async with node.leading() as lead:
            sent = site.write(lead, 1)
        await sent  # It was sent within the block.
        with pytest.raises(LeaseLost):
            await site.write(lead, 2)
        return await site.read(node), failures(node)["LeaseLost"]

    assert site.cluster.call(job, at=site.cluster.leader()) == ([1], 1)


def test_unknown_write_is_decided_once_a_later_block_of_the_same_leader_has_written(site):
    async def job(node):
        async with node.leading() as first:
            with pytest.raises(OutcomeUnknown):
                await site.write(first, 1, timeout_s=0.2)
        async with node.leading() as second:
            assert second.term == first.term
            await site.write(second, 2)
            return await site.read(node)

    cluster = site.cluster
    leader = cluster.leader()
    site.spawn(site.enter(), 0, leader).result()
    cluster.pause(*cluster.others(leader))
    read = cluster.spawn(job, at=leader)
    cluster.advance(0.4).resume()
    assert read.result() == cluster.advance(5).call(site.read) == [0, 1, 2]


def test_former_block_cannot_write_after_its_node_is_elected_again(site):
    cluster = site.cluster
    old, former = cluster.leader(), site.enter()
    cluster.transfer(min(cluster.others(old)))
    cluster.transfer(old)
    site.spawn(site.enter(old), 2, old).result()
    refused = site.spawn(former, 1, old)
    assert cluster.advance(1).call(site.read) == [2]
    assert isinstance(refused.error, LeaseLost)


def test_stop_ends_sent_and_unsent_writes(site):
    async def job(node):
        async with AsyncExitStack() as block:
            with suppress(LeaseLost):
                lead = await block.enter_async_context(node.leading())
                calls = [site.write(lead, 1)]
                await asyncio.sleep(0.1)
                stop = asyncio.ensure_future(node.stop())
                with suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
                calls.append(site.write(lead, 2))
                await block.aclose()
        await stop
        return await asyncio.gather(*calls, site.write(lead, 3), return_exceptions=True)

    old = site.cluster.leader()
    site.enter()
    outcomes = site.cluster.partition({old}).call(job, at=old)
    assert list(map(type, outcomes)) == [OutcomeUnknown, LeaseLost, LeaseLost]


def test_other_errors_stay_as_they_are():
    class Picky(Notes):
        def apply(self, number: int) -> None:
            raise ValueError(number)

    async def job(node):
        async with node.leading() as lead:
            with pytest.raises(CommandFailed):
                await lead.apply(1)
            for send in lead.apply, lead.propose:
                with pytest.raises(InvalidRequest):
                    await send("no number")

    with Cluster(1, machine=Picky) as cluster:
        cluster.start().call(job)


@pytest.mark.parametrize("first", ["node", "lead"])
def test_node_and_job_share_the_limit_and_the_metrics(first, monkeypatch):
    async def job(node):
        async with node.leading() as lead:
            senders = (node, lead) if first == "node" else (lead, node)
            calls = [sender.propose(number) for sender in senders for number in range(3)]
            queues = next(each for each in node.metrics() if each.name == "totora_queue_length")
            assert [each.value for each in queues.samples if each.labels == {"queue": "writes"}] == [3]
            outcomes = await asyncio.gather(*calls, return_exceptions=True)
            assert [type(each) is Overloaded for each in outcomes] == [False] * 3 + [True] * 3
            assert failures(node) == {"Overloaded": 3}
            await lead.propose(0)

    monkeypatch.setattr(proposals, "PENDING_PROPOSALS_MAX", 3)
    monkeypatch.setattr(proposals, "LENGTH_BYTES", 8)  # A group then has room for three small entries.
    with Cluster(1, entry_type=int) as cluster:
        cluster.start().call(job)


@pytest.mark.slow
def test_job_that_sends_too_much_is_held_back():
    """Without the limit, the queue would grow until every answer came too late."""

    async def job(node):
        async with node.leading() as lead:
            calls = []
            for number in range(1_200):
                calls.append(lead.apply(number, timeout_s=2))
                await asyncio.sleep(COMMAND_S / 3)
            return Counter(map(type, (await asyncio.gather(*calls, return_exceptions=True))[-300:]))

    async def scenario(world):
        return await job(await world.hosts[1].start())

    world = World(1, size=1, machine=lambda: Press(world))
    outcomes = world.run(scenario)
    assert outcomes.keys() == {type(None), Overloaded}
    assert outcomes[type(None)] > 80


class Old(msgspec.Struct, tag=True):
    pass


@evolved(since=2)
class New(msgspec.Struct, tag=True):
    pass


def test_command_of_a_later_version_waits_for_the_upgrade():
    class First(Notes):
        def apply(self, command: Old) -> int:
            return 1

    class Second(Notes):
        def apply(self, command: Old | New) -> int:
            return 2 if isinstance(command, New) else 1

    async def job(node):
        async with node.leading() as lead:
            return await asyncio.gather(lead.apply(New()), lead.apply(Old()), return_exceptions=True)

    releases = [First]
    with Cluster(3, machine=lambda: releases[-1]()) as cluster:  # noqa: PLW0108
        cluster.start().apply(Old())
        releases.append(Second)
        cluster.restart(1).settle().transfer(1)
        refused, result = cluster.call(job, at=1)
        assert (type(refused), result) == (VersionTooNew, 1)
        for id in 2, 3:
            cluster.restart(id).settle()
        assert cluster.advance(10).call(job, at=cluster.leader()) == [2, 1]


class Shop(SqliteMachine):
    tables = "CREATE TABLE items (name)"

    @command
    def restock(self, name: str) -> int:
        if not name:
            raise ValueError("no name")
        return self.db.execute("INSERT INTO items VALUES (?)", [name]).lastrowid

    @query
    def count(self) -> int:
        return self.db.execute("SELECT count(*) FROM items").fetchone()[0]


def test_method_keeps_its_key_its_errors_and_its_checks():
    async def job(node):
        async with node.leading() as lead:
            restock = shop.restock.through(lead)
            assert await restock.using(key="once")("pear") == 1
            assert await shop.restock.using(key="once").through(lead)(name="pear") == 1
            with pytest.raises(ValueError, match="no name"):
                await restock("")
            with pytest.raises(TypeError, match=r"restock.*missing"):
                restock()
            with pytest.raises(ConfigurationError, match="is a query"):
                shop.count.through(lead)
            with pytest.raises(ConfigurationError, match="takes the `lead`"):
                shop.restock.through(node)
            return await shop.count()

    with Cluster(3, machine=Shop) as cluster:
        shop = cluster.start().attach(Shop())
        assert cluster.call(job, at=cluster.leader()) == 1


def test_attached_object_of_another_release_writes_through_lead():
    @command
    def restock(self, name: str, count: int = 1) -> int:
        return Shop.restock.function(self, name)

    async def job(node):
        async with node.leading() as lead:
            return await shop.restock.through(lead)("pear")

    second = type("Shop", (Shop,), {"restock": restock})
    with Cluster(1, machine=second) as cluster:
        shop = cluster.start().attach(Shop())
        assert cluster.call(job) == 1


@pytest.mark.slow
def test_random_faults_reach_each_outcome_with_each_kind_of_state():
    outcomes = set()
    for seed in range(12):
        (run := JobCluster(seed)).run()
        outcomes |= {(run.kind, outcome) for outcome in run.counts}
    kinds, expected = (None, Notes, NoteRows), ("done", "LeaseLost", "OutcomeUnknown")
    assert outcomes >= {(kind, outcome) for kind in kinds for outcome in expected}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning", "ignore::RuntimeWarning")
def test_random_runs_notice_a_forwarded_write():
    bug = BUGS["write_of_a_job_is_forwarded"]
    with seeded_bug(bug.name):
        broken = (simulate(Plan(seed=seed, seconds=1)).broken for seed in range(100))
        assert next(filter(None, broken)) in bug.violates
