"""Another Python concerns replicated objects only if every node executes code of the user."""

from contextlib import contextmanager

import pytest

from tests.cli.in_process import invoke
from tests.versions.backups import take_backup
from tests.versions.hosts import NEW_PYTHON, OLD, Installed
from tests.versions.site import Site
from totora import Replicated, Settings, Transactional, command
from totora.etcd.store.store import Store
from totora.machines import Objects
from totora.objects import Dict
from totora.sim import Cluster
from totora.sim.world import SEGMENT_BYTES

pytestmark = pytest.mark.slow


class Till(Transactional):
    total: int = 0

    @command
    def add(self, amount: int) -> None:
        self.total += amount


class PlainTill(Replicated):
    total: int = 0

    @command
    def add(self, amount: int) -> None:
        self.total += amount


@contextmanager
def running(monkeypatch, machine, versions, execute_on=None):
    """Yield a cluster whose nodes have these versions, and of which the last one leads."""
    settings = Settings(execute_on=execute_on, segment_bytes=SEGMENT_BYTES)
    with Cluster(len(versions), machine=machine, settings=settings) as cluster:
        installed = Installed(monkeypatch, cluster.world)
        for id, each in enumerate(versions, 1):
            installed.of_host[id] = installed.of_tools = each
            cluster.start(id)
        if cluster.leader() != len(versions):
            cluster.transfer(len(versions))
        yield cluster, installed


def add(kind):
    return lambda cluster: cluster.attach(kind()).add.wait(1)


def set_key(cluster):
    cluster.attach(Dict(str)).put.wait("key", "value")


@pytest.mark.parametrize(
    ("machine", "write", "execute_on", "waits"),
    [
        pytest.param(None, lambda cluster: cluster.propose("a"), None, False, id="plain log"),
        pytest.param(lambda: Objects([Dict(str), Store()]), set_key, "all", False, id="ready-made and etcd"),
        pytest.param(Till, add(Till), None, False, id="transactional"),
        pytest.param(Till, add(Till), "all", True, id="transactional on all"),
        pytest.param(PlainTill, add(PlainTill), None, True, id="plain class"),
    ],
)
def test_which_nodes_wait(monkeypatch, machine, write, execute_on, waits):
    with running(monkeypatch, machine, [NEW_PYTHON, OLD, OLD], execute_on) as (cluster, installed):
        write(cluster)
        assert ("no new commands" in (cluster.advance(3).status(1).unusable or "")) == waits
        if waits:
            installed.of_host[1] = OLD
            cluster.restart(1)


@pytest.mark.parametrize(("execute_on", "is_refused"), [(None, False), ("all", True)])
def test_past_point_needs_the_option_only_for_commands(monkeypatch, tmp_path, execute_on, is_refused):
    with running(monkeypatch, Till, [OLD], execute_on) as (cluster, installed):
        add(Till)(cluster)
        index = cluster.status(1).commit_index
        add(Till)(cluster)
        site = Site(cluster.advance(6).world, installed, None, None)
        (backup := tmp_path / "backup").write_bytes(cluster.call(lambda _: take_backup(site)).content)
    installed.of_tools = NEW_PYTHON
    restore = "restore", str(backup), "--id=1", f"--data={tmp_path / 'new'}"
    export = "export", f"--data={backup}", f"--objects={__name__}:Till"
    shown = invoke("state", *export[1:], f"--at={index}")
    assert (shown.exit_code, "computed values may differ" in shown.stderr) == (0, is_refused)
    for words in restore, export:
        result = invoke(*words, f"--at={index}")
        assert (result.exit_code != 0, "--accept-replay" in result.stderr) == (is_refused, is_refused)
        assert invoke(*words, f"--at={index}", f"--accept-replay={index}").exit_code == 0
