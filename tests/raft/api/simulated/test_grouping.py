"""Calls share a group whether or not they have a timeout, and each keeps its deadline and its outcome."""

import asyncio
from functools import partial

import pytest

from totora import Client, CommandFailed, RaftError
from totora.raft.api.callers import WAKE_MAX
from totora.raft.api.ranges import RangeGroup
from totora.raft.session.groups import RequestGroup
from totora.sim import Cluster

pytestmark = pytest.mark.slow

each_method = pytest.mark.parametrize("method", ["propose", "apply", "index_range"])


class Divider:
    def apply(self, number: int) -> int:
        return 12 // number

    def query(self, number: int) -> int:
        return number


def send(api, method, timeout_s):
    arguments = (1, 1) if method == "index_range" else (1,)
    return getattr(api, method)(*arguments, timeout_s=timeout_s)


@pytest.fixture
def cluster():
    with Cluster(3, entry_type=int, machine=Divider) as cluster:
        yield cluster.start()


@pytest.fixture(params=["node", "client"])
def play(request, cluster):
    """Runs a scenario with the leader, or with a client of it."""
    world, leader = cluster.world, cluster.leader()

    async def with_client(scenario, _):
        ports = partial(world.client_ports, world.fork())
        async with Client({leader: world.addresses[leader]}, machine=Divider, ports=ports) as client:
            return await scenario(client)

    return lambda scenario: cluster.call(
        scenario if request.param == "node" else partial(with_client, scenario), at=leader
    )


@pytest.fixture
def groups(monkeypatch):
    made = []
    for kind in RequestGroup, RangeGroup:

        def noting(self, *args, init=kind.__init__):
            init(self, *args)
            made.append(self)

        monkeypatch.setattr(kind, "__init__", noting)
    return made


@each_method
def test_equal_timeouts_share_a_group(play, groups, method):
    async def scenario(api):
        calls = [send(api, method, timeout_s) for timeout_s in (3, None, 4) for _ in range(10)]
        assert len(groups) == 3
        await asyncio.gather(*calls)

    play(scenario)


@each_method
def test_each_call_ends_at_its_own_deadline(cluster, play, method):
    cluster.kill(*cluster.others(cluster.leader()))

    async def scenario(api):
        async def duration_s(call, began_ns):
            with pytest.raises(RaftError):
                await call
            return (api.clock.now_ns() - began_ns) / 1e9

        timeouts = [2, 2, 1, None, 1, 3]
        calls = [duration_s(send(api, method, each), api.clock.now_ns()) for each in timeouts]
        expected = [each or api._settings.request_timeout_s for each in timeouts]
        assert await asyncio.gather(*calls) == pytest.approx(expected, abs=0.2)

    play(scenario)


@each_method
def test_call_after_a_blocking_step_has_its_whole_timeout(play, groups, method, monkeypatch):
    async def scenario(api):
        first = send(api, method, 3)
        later_ns = api.clock.now_ns() + 2 * 10**9
        with monkeypatch.context() as patch:
            patch.setattr(api.clock, "now_ns", lambda: later_ns)
            second = send(api, method, 3)
        assert groups[-1].deadline_ns == later_ns + 3 * 10**9
        await asyncio.gather(first, second)

    play(scenario)


def test_calls_with_a_timeout_get_their_outcomes_in_order(play):
    async def scenario(api):
        calls = [api.apply(number, timeout_s=3) for number in range(WAKE_MAX + 2)]
        calls.append(api.apply(1, timeout_s=4))
        done = []
        for call in calls:
            call.add_done_callback(done.append)
        failure, *results = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(failure, CommandFailed)
        assert results == [12 // number for number in (*range(1, WAKE_MAX + 2), 1)]
        assert done == calls

    play(scenario)
