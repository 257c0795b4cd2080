"""Tests of the checkpoint that a backup ends with."""

from functools import partial
from random import Random

import pytest

from tests.classes.upgrades.bookings import Service, release
from tests.machinery import probe
from totora import Unavailable
from totora.offline import download as backup
from totora.offline.backup import BackupWriter
from totora.raft.storage import snapshots
from totora.raft.wire.client import BeginBackup
from totora.sim.env.disk import MemoryDisk

pytestmark = pytest.mark.slow


def back_up(service, timeout_s=30, **options):
    """The index of the checkpoint in a backup of node 1."""
    ports, begin = service.world.client_ports(Random(0)), partial(BackupWriter, MemoryDisk(), "backup")
    addresses = [service.world.addresses[1]]
    contents = service.call(lambda _: backup.back_up(addresses, ports, begin, timeout_s, **options), at=1)
    return contents.details.checkpoint.last_included_index


def keeper(service):
    return probe.replica(service.host(1).running).context.keeper


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("size", [1, 3])
def test_unchanged_state_is_not_saved_again(size, restarts):
    with Service(size) as service:
        service.deploy(release()).ask(1, "book", 8)
        service.advance(8)
        if restarts:
            service.stop(1).deploy(release(), 1).advance(1)
        (name,) = service.files(1, ".checkpoint")
        file = service.host(1).disk.names[name]
        assert back_up(service) == back_up(service) == int(name.partition(".")[0])
        assert service.host(1).disk.names[name] is file


@pytest.mark.parametrize("cause", ["command", "edit", "damage"])
def test_outdated_checkpoint_is_not_reused(cause):
    with Service(1) as service:
        service.deploy(release()).ask(1, "book", 8)
        (name,) = service.advance(8).files(1, ".checkpoint")
        if cause == "command":
            service.ask(1, "book", 1)
        elif cause == "edit":
            service.stop(1).deploy(release(9)).settle()
        else:
            file = service.host(1).disk.open(name)
            file.pwrite([b"damage"], file.size() - 70)
            file.close()
        assert back_up(service) > int(name.partition(".")[0])


@pytest.fixture
def slow():
    """A node whose next checkpoint takes several seconds, in steps of one."""
    with Service(1) as service:
        service.deploy(release()).ask(1, "book", 8)
        keeper(service).delay_ns = (10**9, 10**9)
        yield service


def test_progress_extends_the_timeout(slow):
    reports = []
    assert back_up(slow, 4, on_progress=reports.append)
    assert set(reports) == {slow.world.addresses[1]}


def test_verification_of_a_reused_checkpoint_extends_the_timeout(monkeypatch):
    monkeypatch.setattr(snapshots, "STEP_BYTES", 1)
    with Service(1) as service:
        service.deploy(release()).ask(1, "book", 8)
        (name,) = service.advance(8).files(1, ".checkpoint")
        keeper(service).delay_ns = (10**9, 10**9)
        reports = []
        assert back_up(service, 2.5, on_progress=reports.append) == int(name.partition(".")[0])
        assert len(reports) >= 2


def test_node_with_a_hanging_disk_reports_no_progress(slow):
    keeper(slow).stall()
    with pytest.raises(Unavailable, match="in time"):
        back_up(slow, 4)
    keeper(slow).resume()


def test_client_of_an_earlier_release_gets_no_reports_and_succeeds_later(slow, monkeypatch):
    monkeypatch.setattr(backup, "BeginBackup", lambda *fields, **_: BeginBackup(*fields))
    reports = []
    with pytest.raises(Unavailable, match="in time"):
        back_up(slow, 4, on_progress=reports.append)
    assert back_up(slow.advance(15), 4, on_progress=reports.append)
    assert not reports
