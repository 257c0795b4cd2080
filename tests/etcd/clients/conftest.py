"""The servers that the tests in this directory share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from support.etcd import Cluster
from tests.etcd.clients.kubernetes import is_installed
from tests.etcd.clients.servers import running_servers

if not is_installed():
    collect_ignore = ["test_kubernetes.py"]


@pytest.fixture(scope="session")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_servers(tmp_path_factory.mktemp("servers")) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    """Three servers, all of which run. A test that kills one starts it again."""
    shared_cluster.wait_until_served()
    return shared_cluster
