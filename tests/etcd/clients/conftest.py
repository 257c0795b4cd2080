"""The servers that the tests in this directory share."""

from collections.abc import Iterator
from contextlib import suppress
from urllib.error import HTTPError

import pytest

from support.etcd import Cluster
from support.waiting import HANG_S
from tests.etcd.clients.kubernetes import is_installed
from tests.etcd.clients.servers import running_servers


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.path.name in ("test_kubernetes.py", "test_manifest.py") and not is_installed():
        item.add_marker(pytest.mark.lacks("Kubernetes, which `tools/setup.sh etcd` installs with micromamba"))


@pytest.fixture(scope="session")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_servers(tmp_path_factory.mktemp("servers"), long_timeouts=True) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    """Three servers, all of which run. A test that kills one starts it again."""
    shared_cluster.wait_until_served()
    # The expiry of an earlier test's lease would change the revision at any time.
    for lease in shared_cluster.post(1, "lease/leases", {}, HANG_S).get("leases", ()):
        with suppress(HTTPError):  # It has just expired.
            shared_cluster.post(1, "lease/revoke", lease, HANG_S)
    return shared_cluster
