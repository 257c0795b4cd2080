"""`leading()` and `leaders()` in each phase of a node, in simulated time."""

import asyncio
import random
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass

import pytest

from tests.classes.upgrades.bookings import Service, release
from tests.machinery import probe
from totora import CommandFailed, LeaseLost, NodeStopped
from totora.objects import Counter
from totora.offline.rescue import rescue
from totora.sim import Cluster
from totora.sim.env.clock import EPOCH_NS
from totora.sim.world import World


class Count:
    def __init__(self):
        self.count = 0

    def apply(self, step: int) -> int:
        self.count += step
        return self.count

    def query(self, _: None) -> int:
        return self.count


@dataclass
class Job:
    node: int
    token: int
    term: int
    is_running: bool = True


class Jobs(list):
    """The blocks that have begun in a cluster, in that order."""

    def run_on(self, cluster, *ids):
        for id in ids or cluster.ids:
            cluster.spawn(lambda node, id=id: self._repeat(id, node), at=id)
        return self

    async def _repeat(self, id, node):
        while True:
            with suppress(LeaseLost):
                async with node.leading() as lead:
                    self.append(job := Job(id, lead.token, lead.term))
                    try:
                        await forever()
                    finally:
                        job.is_running = False

    def running(self):
        return [job.node for job in self if job.is_running]


async def forever():
    await asyncio.Event().wait()


def collect(cluster, id):
    """The list that gets each value of `leaders()`, and the request that fills it."""
    seen = []

    async def read(node):
        async for leader in node.leaders():
            seen.append(leader)  # noqa: PERF401

    return seen, cluster.spawn(read, at=id)


@pytest.mark.parametrize("machine", [None, Count, Counter], ids=["log", "machine", "objects"])
def test_transfer_moves_the_job_and_raises_the_token(machine):
    with Cluster(3, machine=machine) as cluster:
        jobs = Jobs().run_on(cluster.start())
        first = cluster.leader()
        cluster.expect(lambda: jobs.running() == [first], "the leader runs the job")
        for target in min(cluster.others(first)), first:
            cluster.transfer(target)
            cluster.expect(lambda target=target: jobs.running() == [target], "only the new leader runs it")
        assert jobs[0].token < jobs[1].token < jobs[2].token


def test_token_rises_after_a_restore_although_the_term_falls():
    with Cluster(3) as cluster:
        jobs = Jobs().run_on(cluster.start())
        cluster.propose("a")
        copy = cluster.settle().host(1).disk.copy()
        for _ in range(4):
            cluster.transfer(min(cluster.others(cluster.leader())))
        cluster.advance(1)
    rescue(copy, random.Random(1), cluster.world.settings.segment_bytes, EPOCH_NS)

    async def lead_again(world):
        world.hosts[1].disk = copy
        node = await world.hosts[1].start()
        async with node.leading() as lead:
            return lead

    lead = World(1).run(lead_again)
    assert lead.term < jobs[-1].term
    assert lead.token > jobs[-1].token


def test_job_begins_when_the_machine_has_all_earlier_commands():
    async def count_at_the_beginning(node):
        applier = probe.applier(node)
        applier.pause()
        asyncio.get_running_loop().call_later(5, applier.resume)
        async with node.leading():
            return cluster.machine(follower).count

    with Cluster(3, machine=Count) as cluster:
        follower = min(cluster.others(cluster.start().leader()))
        job = cluster.spawn(count_at_the_beginning, at=follower)
        for _ in range(3):
            cluster.apply(1)
        cluster.transfer(follower)
        assert not cluster.advance(1).machine(follower).count
        assert job.result() == 3


def test_single_node_gets_a_higher_token_at_each_start():
    with Cluster(1) as cluster:
        jobs = Jobs()
        for _ in range(3):
            jobs.run_on(cluster.start())
            cluster.expect(jobs.running, "it leads")
            cluster.kill(1).advance(0.1)
        assert jobs[0].token < jobs[1].token < jobs[2].token


@pytest.mark.slow
def test_jobs_overlap_until_an_isolated_leader_steps_down_and_a_machine_can_refuse_the_older_one():
    class Fenced:
        token = 0

        def apply(self, token: int) -> None:
            if token < self.token:
                raise ValueError("a former leader")
            self.token = token

        def query(self, _: None) -> int:
            return self.token

    with Cluster(3, machine=Fenced) as cluster:
        jobs = Jobs().run_on(cluster.start())
        (old,) = cluster.expect(jobs.running)
        cluster.pause(old).partition({old})
        cluster.expect(lambda: len(jobs.running()) == 2, "the paused leader has not noticed", within=10)
        cluster.apply(jobs[1].token, at=jobs[1].node)
        cluster.resume()
        cluster.expect(lambda: jobs.running() == [jobs[1].node], "it steps down without a majority")
        cluster.heal()
        with pytest.raises(CommandFailed, match="a former leader"):
            cluster.apply(jobs[0].token, at=old, within=30)


def test_stopping_leader_ends_its_job_before_it_hands_over():
    async def role_at_the_end(node):
        with suppress(LeaseLost):
            async with node.leading():
                await forever()
        status = node.status()
        with pytest.raises(NodeStopped):
            async with node.leading():
                pytest.fail("a stopping node begins no job")
        return status.role

    with Cluster(3) as cluster:
        leader = cluster.start().leader()
        job = cluster.spawn(role_at_the_end, at=leader)
        cluster.advance(1).stop(leader)
        assert job.result() == "leader"


def test_failure_of_the_node_ends_the_job_and_the_iterator_with_its_cause():
    with Cluster(1) as cluster:
        jobs = Jobs().run_on(cluster.start())
        _, reading = collect(cluster, 1)
        cluster.expect(jobs.running)
        cluster.host(1).fail_next("sync")
        cluster.spawn(lambda node: node.propose("a"))
        with pytest.raises(NodeStopped, match="Input/output error"):
            reading.result()
        cluster.expect(lambda: not jobs.running(), "the job ends")


def test_quarantine_ends_the_job_although_the_node_still_leads():
    async def role_at_the_end(node):
        with suppress(LeaseLost):
            async with node.leading():
                await forever()
        return node.status().role

    with Service() as service:
        service.host(1).priority = 10
        service.deploy(release(), 2, 3).deploy(release(), 1, skew=1)
        service.expect(lambda: service.role(1) == "leader", "the priority decides")
        job = service.spawn(role_at_the_end, at=1)
        service.ask(2, "book", 8)
        assert job.result() == "leader"
        jobs = Jobs().run_on(service.advance(8), 1)
        assert service.status(1).quarantined
        assert not jobs
        service.call(lambda node: node.repair(), at=1)
        service.transfer(1)
        service.expect(jobs.running, "the repaired node runs the job again")


def test_job_ends_even_if_the_same_token_is_back_before_it_runs():
    async def close_and_open(node):
        with pytest.raises(LeaseLost):  # noqa: PT012
            async with node.leading() as first:
                probe.hold_calls(node)
                probe.hold_calls(node, is_held=False)
                await forever()
        async with node.leading() as second:
            assert second.token == first.token

    with Cluster(1, machine=Count) as cluster:
        cluster.start().call(close_and_open)


@pytest.mark.slow
def test_iterator_follows_the_members_and_a_removed_leader_ends_its_job():
    with Cluster(3) as cluster:
        jobs = Jobs().run_on(cluster.start())
        (old,) = cluster.expect(jobs.running)
        gone, kept = sorted(cluster.others(old))
        seen = {id: collect(cluster, id)[0] for id in cluster.ids}

        cluster.call(lambda node: node.members.remove(gone), at=old)
        cluster.advance(5)
        assert {member.id for member in seen[kept][-1].members} == {old, kept}
        assert seen[gone][-1].id is None, "it hears of no later leader"
        assert [job.is_running for job in jobs] == [True], "a change of the members ends no job"

        cluster.call(lambda node: node.members.remove(old), at=kept)
        cluster.advance(5)
        assert jobs.running() == [kept]
        assert (seen[old][-1].id, seen[old][-1].token) == (None, None)
        assert (seen[kept][-1].id, seen[kept][-1].token) == (kept, jobs[-1].token)
        assert [member.id for member in seen[kept][-1].members] == [kept]


@pytest.mark.slow
def test_each_reader_gets_each_leader_and_a_slow_one_only_the_latest():
    with Cluster(3) as cluster:
        first = cluster.start().settle().leader()
        reader, last = sorted(cluster.others(first))
        (one, reading), (two, _) = collect(cluster, reader), collect(cluster, reader)
        slow = cluster.host(reader).running.leaders()
        assert cluster.call(lambda _: anext(slow)).id == first
        for target in reader, last:
            cluster.transfer(target)
            cluster.advance(1)
        assert one == two
        assert [leader.id for leader in one if leader.id and not leader.token] == [first, reader, last]
        assert [leader.id for leader in one if leader.token] == [reader]
        assert cluster.call(lambda _: anext(slow)) == one[-1]
        cluster.stop(reader)
        assert reading.result() is None, "a normal stop ends the loop"


@pytest.mark.slow
def test_iterator_continues_after_a_timeout():
    async def read(node):
        leaders = node.leaders()
        before = await anext(leaders)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(leaders), 5)
        await node.transfer()
        assert (await anext(leaders)).term > before.term

    with Cluster(3) as cluster:
        cluster.start().settle().advance(1).call(read)


def test_nested_and_concurrent_blocks_all_end_and_leave_their_tasks_uncancelled():
    async def nested(node):
        with pytest.raises(LeaseLost):  # noqa: PT012
            async with node.leading() as outer, node.leading() as inner:
                assert outer.token == inner.token
                await forever()
        assert not asyncio.current_task().cancelling()
        await asyncio.sleep(1)
        return outer.token

    with Cluster(3) as cluster:
        leader = cluster.start().leader()
        one, two = cluster.spawn(nested, at=leader), cluster.spawn(nested, at=leader)
        cluster.advance(1).transfer()
        assert one.result() == two.result()


@pytest.mark.parametrize("is_lost_too", [False, True])
def test_cancellation_from_outside_stays_a_cancellation(is_lost_too):
    async def job(node):
        async with node.leading():
            await forever()

    async def cancel(node):
        task = asyncio.create_task(job(node))
        await asyncio.sleep(5)
        task.cancel()
        if is_lost_too:
            await node.stop()
        await asyncio.wait([task])
        assert task.cancelled()

    with Cluster(1) as cluster:
        cluster.start().call(cancel)


def test_block_that_was_left_is_not_cancelled_later_and_tells_its_threads():
    async def leave(node):
        with pytest.raises(KeyError):  # noqa: PT012
            async with node.leading() as lead:
                lead.check()
                raise KeyError
        assert lead.lost.is_set()
        with pytest.raises(LeaseLost, match="block"):
            lead.check()
        assert node.status().role == "leader"
        await node.transfer()
        await asyncio.sleep(1)

    with Cluster(3) as cluster:
        cluster.call(leave, at=cluster.start().leader())


def test_body_that_causes_the_loss_and_ends_at_once_leaves_no_cancellation_behind():
    async def close_gate(node):
        with pytest.raises(LeaseLost):
            async with node.leading():
                probe.hold_calls(node)
        await asyncio.sleep(1)
        probe.hold_calls(node, is_held=False)

    with Cluster(1, machine=Count) as cluster:
        cluster.start().call(close_gate)


async def ignore_one_cancellation():
    """For example, the body may call code that catches `CancelledError`."""
    with suppress(asyncio.CancelledError):
        await forever()


@pytest.mark.slow
@pytest.mark.parametrize("depth", [1, 2])
@pytest.mark.parametrize("ignored", [1, 2])
def test_body_that_misses_the_cancellation_is_cancelled_again(ignored, depth):
    async def job(node):
        with pytest.raises(LeaseLost):  # noqa: PT012
            async with AsyncExitStack() as blocks:
                for _ in range(depth):
                    await blocks.enter_async_context(node.leading())
                for _ in range(ignored):
                    await ignore_one_cancellation()
                await forever()
        assert not asyncio.current_task().cancelling()
        await asyncio.sleep(20)  # The code after the block is not cancelled.

    with Cluster(3) as cluster:
        running = cluster.spawn(job, at=cluster.start().leader())
        cluster.advance(1).transfer()
        cluster.advance(40)
        assert running.done
        running.result()


@pytest.mark.slow
def test_body_has_time_to_clean_up():
    async def job(node):
        with suppress(LeaseLost):
            async with node.leading():
                try:
                    await forever()
                finally:
                    await asyncio.sleep(4.9)
                    cleaned.append(True)

    cleaned = []
    with Cluster(3) as cluster:
        cluster.spawn(job, at=cluster.start().leader())
        cluster.advance(1).transfer()
        cluster.expect(lambda: cleaned, "the cleanup ends", within=10)


def test_block_names_the_failure_that_has_ended_it():
    async def job(node):
        with pytest.raises(LeaseLost, match="Input/output error"):
            async with node.leading():
                await forever()

    with Cluster(1) as cluster:
        running = cluster.start().spawn(job)
        cluster.advance(5).host(1).fail_next("sync")
        cluster.spawn(lambda node: node.propose("a"))
        running.result()
