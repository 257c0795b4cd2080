"""Each running node of a `Cluster` has each job once, and a wrong job fails the test."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest

from totora import ConfigurationError, InvalidRequest, LeaseLost
from totora.sim import Cluster, ScriptError


class Job:
    """A job that counts its copies on each node, and writes whenever its node leads."""

    def __init__(self):
        self.copies, self.leading = Counter(), set()

    async def __call__(self, node):
        id = node.status().id
        self.copies[id] += 1
        try:
            while True:
                with suppress(LeaseLost):
                    await self._lead(node, id)
        finally:
            self.copies[id] -= 1

    async def _lead(self, node, id):
        async with node.leading():
            self.leading.add(id)
            try:
                await asyncio.Event().wait()
            finally:
                self.leading.remove(id)

    def check(self, cluster):
        leader = cluster.advance(0.5).leader()
        assert +self.copies == Counter(cluster.running)
        cluster.expect(lambda: self.leading == {leader}, "the leader runs its job")


async def blocking(node):
    with node.leading():
        pass


@pytest.mark.parametrize("is_early", [True, False], ids=["before the start", "after it"])
@pytest.mark.parametrize("fault", ["restart", "stop", "kill", "lose_power", "pause"])
def test_each_node_has_each_job_once_after_any_end(fault, is_early):
    with Cluster(3) as cluster:
        first, second = Job(), Job()
        if is_early:
            cluster.keep_running(first)
        cluster.start().keep_running(first).keep_running(first)
        getattr(cluster, fault)(cluster.leader())
        cluster.keep_running(second).settle().restart()
        first.check(cluster)
        second.check(cluster)


def test_job_that_does_not_notice_the_stop_is_cancelled():
    async def idle(node):
        running.append(node)
        try:
            await asyncio.Event().wait()
        finally:
            running.remove(node)

    running = []
    with Cluster(3) as cluster:
        cluster.keep_running(idle).start().advance(1)
        assert len(running) == 3
        cluster.stop(1).kill(2).advance(1)
        assert running == [cluster.host(3).running]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_last_leader_has_a_job_that_was_added_during_a_storm(seed):
    with Cluster(3, seed=seed) as cluster:
        cluster.start().storm(8).advance(2 + seed / 2).keep_running(job := Job())
        job.check(cluster.advance(6).settle())


@pytest.mark.parametrize(
    ("job", "error"),
    [(blocking, ConfigurationError), (lambda node: node.append([]), InvalidRequest), (print, ScriptError)],
)
def test_error_of_a_job_ends_the_run(job, error):
    with pytest.raises(error), Cluster(1) as cluster:
        cluster.keep_running(job).start().advance(1)


@pytest.mark.parametrize("fails_otherwise", [False, True])
def test_configuration_error_that_nobody_has_seen_fails_the_test(fails_otherwise):
    def script():
        with Cluster(1) as cluster:
            request = cluster.start().spawn(blocking)
            cluster.expect(lambda: request.done and not fails_otherwise)

    with pytest.raises(AssertionError, match=r"spawn at node 1: ConfigurationError.*must not wait"):
        script()


def test_script_can_look_at_a_configuration_error_until_its_end():
    with Cluster(3) as cluster:
        first, second = cluster.start().spawn(blocking), cluster.spawn(blocking)
        cluster.partition({1}).spawn(lambda node: node.propose("lost"), at=1)  # A fault is no mistake.
        cluster.advance(6).settle()
        assert isinstance(first.error, ConfigurationError)
        with pytest.raises(ConfigurationError):
            second.result()
