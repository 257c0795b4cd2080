"""Tests that a new release does not silently execute the commands of an old one."""

from random import Random

import pytest

from tests.classes.upgrades.bookings import Service, release
from tests.machinery import probe
from tests.machinery.lossy_snapshots import lossy_snapshots
from totora import Baseline, ReplayMismatch, Replicated, command
from totora.classes.objects import Objects
from totora.sim.world import Host
from totora.state.apply import calls
from totora.state.replica.saving import checkpoints

pytestmark = pytest.mark.slow

each_command = pytest.mark.parametrize("method", ["book", "reserve"])
each_seed = pytest.mark.parametrize("seed", range(6))


@each_seed
def test_clean_stop_keeps_the_state_and_the_history(seed):
    with Service(seed=seed) as service:
        leader = service.deploy(release()).leader()
        service.ask(leader, "reserve", 8)
        service.stop(*sorted(service.others(leader)), leader).deploy(release(4))
        assert service.seats() == [[8]] * 3
        assert {service.status(id).first_index for id in service.ids} == {1}


@each_seed
def test_stopping_leader_without_a_successor_sends_its_commit_index(seed):
    with Service(seed=seed) as service:
        leader = service.deploy(release()).settle().leader()
        absent, follower = sorted(service.others(leader))
        service.stop(absent).ask(leader, "reserve", 8)
        service.stop(leader, follower).deploy(release(4), absent, follower)
        assert service.seats() == [[8]] * 2


def test_replayed_state_is_not_saved_before_its_comparison():
    with Service() as service:
        service.deploy(release()).settle().stop(3).ask(1, "reserve", 8)
        service.stop(1, 2).deploy(release(4)).expect(lambda: service.events("diverged"), "it is compared")
        assert service.kill(3).deploy(release(4), 3).ask(3, "all") == [8]


def test_crash_after_the_window_keeps_the_state():
    with Service() as service:
        service.deploy(release()).ask(1, "reserve", 8)
        service.advance(8).lose_power(1, 2, 3, fate="lost").deploy(release(4))
        assert service.seats() == [[8]] * 3
        assert not service.events("diverged")


def test_checkpoint_without_a_leader():
    with Service() as service:
        service.deploy(release()).ask(1, "reserve", 8)
        assert service.kill(2, 3).advance(8).files(1, ".checkpoint")


def test_checkpoint_after_many_batches(monkeypatch):
    monkeypatch.setattr(checkpoints, "BATCHES_MAX", 5)
    with Service(1) as service:
        service.deploy(release())
        for _ in range(3):
            for _ in range(5):
                service.ask(1, "reserve", 1)
            assert service.advance(1).status(1).snapshot_index == service.status(1).last_index
        assert len(service.files(1, ".checkpoint")) == 1


def test_checkpoint_when_the_version_rises():
    with Service(1) as service:
        service.deploy(release()).ask(1, "reserve", 8)
        service.stop(1).deploy(release(version=2))
        (event,) = service.expect(lambda: service.events("machine_version"), "the version rises")
        assert service.advance(1).status(1).snapshot_index >= event["index"]


def test_large_state_is_saved_less_often(monkeypatch):
    monkeypatch.setattr(checkpoints, "UNIT_BYTES", 1)
    with Service(1) as service:
        service.deploy(release()).ask(1, "reserve", 8)
        saved = service.advance(8).files(1, ".checkpoint")
        service.ask(1, "reserve", 8)
        assert service.advance(30).files(1, ".checkpoint") == saved != []


def test_idle_cluster_writes_nothing():
    with Service() as service:
        service.deploy(release()).ask(1, "book", 8)
        service.advance(8)
        moved = [service.host(id).disk.moved_bytes for id in service.ids]
        service.advance(15)
        assert moved == [service.host(id).disk.moved_bytes for id in service.ids]


@each_command
@pytest.mark.parametrize("size", [1, 3])
def test_contradicting_release_is_refused(method, size):
    with Service(size) as service:
        service.deploy(release()).ask(1, method, 8)
        service.advance(8).lose_checkpoints(*service.ids)
        for _ in range(2):
            with pytest.raises(ReplayMismatch, match=f"Bookings.{method}"):
                service.deploy(release(4), 1)
        assert service.deploy(release()).seats() == [[8]] * size


@each_command
def test_difference_can_be_accepted(method):
    with Service() as service:
        service.deploy(release()).ask(1, method, 8)
        with pytest.raises(ReplayMismatch) as refusal:
            service.advance(8).lose_checkpoints(1, 2, 3).deploy(release(4), 1)
        assert service.deploy(release(4), accept_replay=refusal.value.index).seats() == [[]] * 3
        service.advance(8)
        assert [service.status(id).diverged for id in service.ids] == [None] * 3


def test_harmless_release_replays():
    with Service() as service:
        service.deploy(release()).ask(1, "book", 8)
        assert service.advance(8).lose_checkpoints(1, 2, 3).deploy(release(9)).seats() == [[8]] * 3
        assert not service.events("diverged")


@each_command
def test_state_without_checkpoints_is_checked(method):
    with Service(1) as service:
        service.deploy(release(is_exact=False)).ask(1, method, 8)
        assert not service.advance(8).stop(1).files(1, ".checkpoint")
        with pytest.raises(ReplayMismatch):
            service.deploy(release(4, is_exact=False))


@pytest.mark.parametrize("size", [1, 3])
def test_unchanged_program_restarts_and_reports(size):
    with Service(size) as service:
        service.deploy(release()).ask(1, "book", 8)
        service.advance(8).lose_checkpoints(*service.ids).deploy(release(), skew=1)
        assert service.seats() == [[9]] * size
        assert all("Bookings.book" in service.status(id).diverged for id in service.ids)


@each_seed
@each_command
@pytest.mark.parametrize("wait_s", [0, 8])
def test_node_that_missed_a_release_takes_the_state(method, wait_s, seed):
    with Service(seed=seed) as service:
        service.deploy(release()).settle().stop(3).ask(1, method, 8)
        service.advance(wait_s).stop(1, 2).deploy(release(4))
        assert service.ask(3, "book", 1) == 9
        assert service.seats() == [[8, 1]] * 3
        assert service.files(3, ".replaced")


@each_seed
def test_saved_state_outranks_a_majority_that_replayed(seed):
    with Service(seed=seed) as service:
        service.deploy(release()).ask(3, "reserve", 8)
        service.settle().kill(1, 2).stop(3).deploy(release(4))
        assert service.seats() == [[8]] * 3


@pytest.mark.parametrize("restarts", [False, True])
def test_operator_chooses_between_one_original_and_two_unchanged_replays(restarts):
    """No change explains the difference, so the original may be the damaged one."""
    with Service() as service:
        service.deploy(release()).ask(3, "book", 8)
        service.advance(8).lose_checkpoints(1, 2).stop(3).deploy(release(), 1, 2, skew=1)
        assert service.seats() == [[9]] * 2
        if restarts:
            assert service.stop(1, 2).deploy(release(), 1, 2).status(1).diverged
        assert service.deploy(release(), 3).advance(10).seats() == [[9], [9], [8]]
        assert "no majority agrees" in service.status(1).diverged
        for id in 1, 2:
            service.call(lambda node: node.repair(3), at=id)
        assert service.seats() == [[8]] * 3


def counting(step):
    """A release whose checkpoints `release()` cannot restore."""

    class Bookings(release()):
        calls: int = 0

        @command
        def reserve(self, seats: int) -> None:
            self.seats.append(seats)
            self.calls += step

    return Bookings


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("steps", [[1], [1, 2]])
def test_previous_release_continues_from_its_own_state(steps, has_snapshot):
    with Service(1) as service:
        service.deploy(release()).ask(1, "book", 8)
        if has_snapshot:
            service.advance(8).call(lambda node: node.snapshot())
        for step in steps:
            service.stop(1).deploy(counting(step)).ask(1, "book", step)
        assert service.stop(1).deploy(release()).seats() == [[8, *steps]]


@pytest.mark.parametrize("size", [1, 3])
def test_second_release_without_checkpoints_restarts_and_reports(size):
    with Service(size) as service:
        for limit in 10, 9:
            service.deploy(release(limit, is_exact=False)).ask(1, "book", 8)
            service.advance(8).stop(*service.ids)
        assert "Bookings.book" in service.deploy(release(9, is_exact=False), 1, skew=1).status(1).diverged


def test_old_results_are_not_saved_for_ever(monkeypatch):
    class Noise(Replicated):
        @command
        def make(self, size: int) -> bytes:
            return Random(0).randbytes(size)

    monkeypatch.setattr(calls, "OLD_RESULTS_BYTES_MAX", 1_000)
    monkeypatch.setattr(checkpoints, "RESULTS_CHECKPOINTS", 2)
    with Service(1) as service:
        disk, is_large = service.deploy(Noise).host(1).disk, []
        for size in 10_000, 1, 1:
            service.ask(1, "make", size)
            (name,) = service.advance(8).files(1, ".checkpoint")
            is_large.append(len(disk.names[name].data) > 10_000)
        assert is_large == [True, True, False]


def test_failing_checkpoints_keep_the_budget(monkeypatch):
    monkeypatch.setattr(checkpoints, "UNIT_BYTES", 1)
    monkeypatch.setattr(checkpoints, "WARN_EVERY_NS", 1)
    with Service(1) as service:
        service.deploy(release(), skew=0.5).ask(1, "reserve", 8)
        assert len(service.advance(30).events("checkpoint_failed")) == 1


def test_previous_release_without_checkpoints_starts_again():
    with Service(1) as service:
        service.deploy(release(is_exact=False)).ask(1, "book", 1)
        service.advance(8).stop(1).deploy(release(4, is_exact=False)).ask(1, "book", 8)
        service.advance(8).stop(1).deploy(release(is_exact=False)).settle()
        assert "Bookings.book" in service.status(1).diverged


def test_damaged_checkpoint_is_not_used():
    with Service(1) as service:
        service.deploy(release()).ask(1, "book", 8)
        (name,) = service.stop(1).files(1, ".checkpoint")
        disk = service.host(1).disk
        disk.fault = lambda *_: None
        file = disk.open(name)
        file.pwrite([b"damage"], file.size() - 70)
        file.close()
        assert service.deploy(release()).seats() == [[8]]
        assert name in service.events("snapshot_damaged")[0]["cause"]


def test_node_takes_the_state_from_before_its_baseline():
    with Service() as service:
        service.deploy(release()).ask(1, "book", 8)
        service.stop(1, 2, 3).deploy(release(version=2)).advance(2)
        service.world.addresses[4] = address = ("host-4", 7000)
        service.world.hosts[4] = host = Host(service.world, 4)
        whole = Objects([bookings := release(4, version=2)(), Baseline(2)])
        service.world.machine = lambda: whole
        whole.bind(service.start(4).host(4).running)
        service.call(lambda node: node.members.add(4, address), at=1)
        assert service.call(lambda _: bookings.all(), at=host.id) == [8]


def test_late_mark_does_not_cancel_a_snapshot():
    async def snapshot_before_a_mark(node):
        writer = probe.replica(node).writer
        writer.request_point(node.status().commit_index)
        writer.write()
        await node.snapshot()

    with lossy_snapshots(), Service(1) as service:
        service.deploy(release(is_exact=False)).ask(1, "book", 8)
        service.stop(1).deploy(release(9, is_exact=False)).ask(1, "book", 1)
        service.call(snapshot_before_a_mark, at=1)
        assert service.events("snapshotted")
