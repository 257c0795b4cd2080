"""Tests a rolling upgrade of a `SqliteMachine` from each release since 0.7.0 under load."""

from contextlib import ExitStack

import pytest

from support.waiting import eventually_in_thread
from tests.released.release import since
from tests.released.rolling import Process, Site


class SalesProcess(Process):
    module = "tests.released.sales"


class Sales(Site):
    process = SalesProcess

    def work(self):
        for client in self.clients:
            goal = len(client.get("rows")) + 3
            eventually_in_thread(
                "the client advances",
                lambda client=client, goal=goal: len(client.get("rows")) >= goal,
                every_s=0.1,
            )

    def check(self, rules):
        """Each node has exactly the acknowledged rows, with the IDs that the clients got."""
        acknowledged = sorted(row for client in self.clients for row in client.get("pause"))
        for node in self.nodes.values():
            assert node.get("rows") == acknowledged
            assert node.get("status") == [rules, None]
        for client in self.clients:
            client.get("resume")


@pytest.mark.ci
@pytest.mark.parametrize("release", since("0e73440"))
def test_sqlite_machine_is_upgraded_and_one_node_goes_back(release, package, tmp_path):
    with ExitStack() as stack:
        Sales(stack, tmp_path, package).upgrade_from(release)


class MethodsProcess(Process):
    module = "tests.released.sales_methods"


class SalesWithMethods(Sales):
    process = MethodsProcess


@pytest.mark.ci
@pytest.mark.parametrize("release", since("44a99c9"))
def test_sqlite_methods_are_upgraded_and_one_node_goes_back(release, package, tmp_path):
    with ExitStack() as stack:
        SalesWithMethods(stack, tmp_path, package).upgrade_from(release)


class ConnectionsProcess(Process):
    module = "tests.released.sales_connections"


class SalesWithConnections(Sales):
    process = ConnectionsProcess


@pytest.mark.ci
@pytest.mark.parametrize("release", since("f55f6d5"))
def test_connections_are_upgraded_and_one_node_goes_back(release, package, tmp_path):
    with ExitStack() as stack:
        SalesWithConnections(stack, tmp_path, package).upgrade_from(release)
