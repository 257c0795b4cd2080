"""A state machine that sends a command from `apply` gets a line in the log, which changes the effect of no entry."""

import asyncio

import pytest

from totora.sim import Cluster

WAYS = {
    "apply": lambda node: node.apply("bonus"),
    "propose": lambda node: node.propose("bonus"),
    "append": lambda node: node.append(["bonus"]),
    "submit_command": lambda node: node.submit_command("bonus", lambda _: None),
}


def cluster_with(send):
    class Points:
        points = 0

        def apply(self, command: str) -> None:
            if command == "order":
                sent.append(send(cluster.host(1).running))
            else:
                self.points += 10

        def query(self, _: None) -> int:
            return self.points

    sent, cluster = [], Cluster(1, machine=Points)
    return cluster


def count_warnings(caplog):
    return sum(vars(each).get("event") == "machine_sends" for each in caplog.records)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("way", WAYS)
def test_command_from_apply_is_logged_once_for_each_start(way, caplog):
    with cluster_with(WAYS[way]) as cluster:
        cluster.start().apply("order")
        cluster.apply("order")
        assert (cluster.advance(1).query(None), count_warnings(caplog)) == (20, 1)
        cluster.restart(1)
        assert (cluster.advance(5).query(None), count_warnings(caplog)) == (40, 2)


def test_caller_may_send_the_next_command(caplog):
    async def order(node):
        await node.apply("order")
        sent = [send(node) for send in WAYS.values()]
        await asyncio.gather(*(each for each in sent if each is not None))

    with cluster_with(lambda _: None) as cluster:
        cluster.start().call(order)
        assert (cluster.advance(1).query(None), count_warnings(caplog)) == (40, 0)
