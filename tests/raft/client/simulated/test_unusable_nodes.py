"""A client refuses the nodes of another cluster, and logs why it can use no node. The times are simulated."""

import asyncio
from contextlib import suppress

import pytest

from tests.machinery.clients import link
from tests.promises.waits import Owner, Trial
from totora import Client, ConfigurationError, NotYet, Settings
from totora.raft.core.raft import Raft
from totora.sim.world import World

FIRST_REQUESTS = {
    "command": lambda client: client.apply("a", timeout_s=30),
    "query": lambda client: client.query("a", timeout_s=30),
    "wait": lambda client: client.query("", timeout_s=3),
    "read": lambda client: client.read_index(timeout_s=30),
    "watch": lambda client: asyncio.wait_for(anext(client.watch(1)), 30),
}


@pytest.mark.slow
@pytest.mark.parametrize("request_", FIRST_REQUESTS)
def test_client_of_a_first_start_refuses_another_cluster(request_, monkeypatch):
    """Its handshake names no cluster, and it has no reason to connect again."""

    async def scenario(world):
        ports, nodes = world.client_ports(world.fork()), {1: world.addresses[1]}
        await world.hosts[1].start()
        async with Client(nodes, machine=Owner(), ports=lambda: ports) as client:
            first = asyncio.ensure_future(FIRST_REQUESTS[request_](client))
            await world.sleep(0.1)
            await world.hosts[2].start()
            with suppress(NotYet, TimeoutError):
                await first
            await world.sleep(1)
            assert link(client)._connection.end.welcome.cluster_id is None
            await world.stop_all()
            # The simulator does not let a run lose its data, so the nodes only claim to be another cluster.
            monkeypatch.setattr(Raft, "cluster_id", bytes(16))
            await world.start_all()
            with pytest.raises(ConfigurationError, match="of another cluster now"):
                await client.apply("b")

    # The first election must end before the client would leave a node without a leader.
    settings = Settings(heartbeat_s=0.05, election_min_s=0.15, election_max_s=0.3)
    World(1, size=2, machine=Owner, settings=settings).run(scenario)


def warnings_of(caplog):
    return [each.getMessage() for each in caplog.records if vars(each).get("event") == "no_node"]


OUTAGES = {
    "no node runs": (lambda trial: trial.cluster.kill(1, 2, 3), "refused"),
    "the client is cut off": (Trial.disconnect_client, "in time"),
    "no majority runs": (lambda trial: trial.cluster.kill(trial.leader, trial.other), "no quorum"),
    "all nodes are cut off": (lambda trial: trial.cluster.partition({1}, {2}, {3}), "no quorum"),
}


@pytest.mark.slow
@pytest.mark.parametrize("outage", OUTAGES)
@pytest.mark.parametrize("way", ["log", "apply"])
def test_each_long_outage_is_logged_once_with_its_reasons(way, outage, caplog):
    begin, reason = OUTAGES[outage]
    with Trial(way) as trial:
        cluster, wait = trial.cluster, trial.wait(3_600)
        for count in 1, 2:
            cluster.advance(10)
            begin(trial).advance(14)
            assert len(warnings_of(caplog)) == count - 1
            cluster.advance(11)
            assert len(warnings_of(caplog)) == count
            cluster.advance(30)
            assert len(warnings_of(caplog)) == count
            assert reason in warnings_of(caplog)[-1]
            cluster.heal()
            for id in cluster.others(*cluster.running):
                cluster.start(id)
        trial.change()
        trial.expect_answer(wait, 10)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["log", "apply"])
def test_short_outages_do_not_add_up(way, caplog):
    with Trial(way) as trial:
        trial.wait(3_600)
        for _ in range(5):
            trial.cluster.advance(5).partition({1}, {2}, {3}).advance(6).heal()
    assert warnings_of(caplog) == []


@pytest.mark.slow
def test_idle_time_does_not_count_as_an_outage(caplog):
    with Trial() as trial:
        trial.wait(1)
        for _ in range(5):
            trial.cluster.advance(5).restart(1, 2, 3)
        trial.cluster.advance(30).partition({1}, {2}, {3})
        wait = trial.wait(5)
        trial.cluster.advance(6)
        assert wait.outcome == "Unavailable"
    assert warnings_of(caplog) == []
