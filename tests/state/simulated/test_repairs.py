"""Quarantines and repairs keep their promises across restores, crashes and full disks."""

import random
from functools import partial

import pytest

from tests.classes.upgrades.bookings import Extra, Service, release
from tests.machinery import probe
from tests.machinery.lossy_snapshots import lossy_snapshots
from tests.machinery.marks import marked
from tests.state.simulated.quarantines import diverging, quarantined, snapshot
from totora import ConfigurationError, NotYet, Replicated, Unavailable, command, query
from totora.machines import Objects
from totora.offline.backup import BackupWriter, open_backup
from totora.offline.download import back_up
from totora.offline.rescue import inspect, rescue
from totora.raft.core.configuration import Change, Wanted
from totora.sim.env.disk import MemoryDisk
from totora.sim.faults.injector import request
from totora.sim.simulation import Plan, Simulation, simulate
from totora.sim.world import World
from totora.state.apply.applier import SLICE_STEPS_MAX
from totora.state.replica.repairing.repair import Repair


def snapshot_in_backup(service, id):
    folder, ports = MemoryDisk(), service.world.client_ports(random.Random(0))
    begin = partial(BackupWriter, folder, "backup")
    service.call(lambda _: back_up([service.host(id).address], ports, begin, 5), at=2)
    with open_backup(folder, "backup") as backup:
        return backup.details.snapshot


@pytest.mark.slow
@pytest.mark.parametrize("is_undone", [False, True])
def test_queries_wait_until_a_repaired_node_has_caught_up(is_undone, monkeypatch):
    class Bookings(release()):
        @query
        def count_other_than(self, known: int) -> int:
            if len(self.seats) == known:
                raise NotYet("no change")
            return len(self.seats)

    downloads, downloaded = [], Repair.downloaded
    monkeypatch.setattr(Repair, "downloaded", lambda *arguments: downloads.append(arguments))
    if is_undone:
        monkeypatch.setattr(
            "totora.state.replica.repairing.repair.restore_difference", lambda _: "it differs"
        )
    with Service(settings=probe.Limits(limits={SLICE_STEPS_MAX: 1})) as service:
        service.deploy(Bookings).settle().ask(2, "book", 1)
        node = service.host(1).running
        service.spawn(lambda node: node.repair(2), at=1)
        service.expect(lambda: downloads, "the checkpoint has arrived")
        for _ in range(9):
            service.ask(1, "book", 1)
        waiting = service.spawn(lambda _: service.objects[1].count_other_than(10), at=1)
        service.expect(lambda: probe.applier(node).calls.parked, "the query waits")
        service.host(1).gate.enter(partial(downloaded, *downloads[0]))
        service.expect(
            lambda: service.events("repair_failed" if is_undone else "repaired"), "the repair ends"
        )
        service.advance(0.5).ask(2, "book", 1)
        assert waiting.result() == 11


@pytest.mark.parametrize("end", ["kill", "lose_power"])
def test_quarantine_is_durable_without_a_checkpoint(end):
    with Service() as service:
        checkpoints = probe.replica(diverging(service).host(1).running).checkpoints
        # The checkpoint at the mark has the wrong state. No later one finds space.
        checkpoints.files.log_needs_bytes = lambda: 1 << 80 if checkpoints._context.verdicts.quarantine else 0
        service.expect(lambda: service.status(1).quarantined, "node 1 is quarantined")
        getattr(service, end)(1).deploy(release(), 1)
        assert service.status(1).quarantined


@pytest.mark.slow
@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("is_leader", [False, True])
@pytest.mark.parametrize("snapshot_is", ["missing", "right", "wrong"])
def test_restart_ends_a_quarantine_without_checkpoints_only_if_it_repairs(snapshot_is, is_leader, end):
    inexact = release(is_exact=False)
    with lossy_snapshots(), Service() as service:
        service.deploy(inexact).settle().transfer(1 if is_leader else 2)
        service.ask(2, "reserve", 1)
        if snapshot_is == "right":
            snapshot(service.advance(0.5), 1)
        service.objects[1].skew = 1
        service.ask(2, "reserve", 8)
        if snapshot_is == "wrong":
            snapshot(service.advance(0.5), 1)
        service.expect(lambda: service.status(1).quarantined, "node 1 is quarantined", within=15)
        getattr(service.advance(2), end)(1).deploy(inexact, 1)
        if snapshot_is == "wrong":
            service.always(lambda: service.status(1).quarantined, "its state is still wrong", during=3)
            assert "replace it" in service.status(1).diverged
        else:
            service.expect(lambda: not service.status(1).quarantined, "the replay is confirmed")
            assert service.seats() == [[1, 8]] * 3
            assert not service.advance(1).kill(1).deploy(inexact, 1).status(1).quarantined


class Total(Replicated):
    """Its only attribute allows no checkpoints, so only strict checksums cover it."""

    sums: dict[str, int]
    skew = 0

    @command
    def add(self, amount: int) -> int:
        self.sums = Extra(all=self.sums.get("all", 0) + amount + self.skew)
        return self.sums["all"]


@pytest.mark.slow
@pytest.mark.parametrize("has_cause", [False, True])
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_quarantine_stays_while_an_inexact_attribute_differs(has_snapshot, has_cause):
    with lossy_snapshots(), Service() as service:
        service.deploy(Total, 2, 3).deploy(Total, 1, skew=1).settle().ask(2, "add", 8)
        if has_snapshot:
            snapshot(service.advance(0.5), 1)
        service.expect(lambda: service.status(1).quarantined, "node 1 is quarantined", within=15)
        service.stop(1).deploy(Total, 1, skew=int(has_cause))
        if has_snapshot or has_cause:
            service.always(lambda: service.status(1).quarantined, "its state is still wrong", during=3)
        else:
            service.expect(lambda: not service.status(1).quarantined, "the replay is confirmed")
            assert service.ask(1, "add", 0) == 8


@pytest.mark.slow
def test_recovered_node_names_a_remedy_that_ends_its_quarantine():
    with Service() as service:
        disk = quarantined(service).advance(1).stop(*service.ids).host(1).disk
    disk.fault = lambda *_: None
    rescue(disk, random.Random(0), 1 << 20, 0)
    replicas = []

    def machine():
        replicas.append(release()())
        return Objects(replicas[-1:])

    async def scenario():
        host = world.hosts[1]
        host.disk = disk
        await host.start()
        await world.sleep(1)
        assert host.running.status().quarantined
        assert "move its *.checkpoint files and AUDIT" in host.running.status().diverged
        await host.stop()
        disk.fault = lambda *_: None
        for name in disk.list():
            if name.endswith((".checkpoint", "AUDIT")):
                disk.remove(name)
        await host.start()
        await world.sleep(3)
        assert not host.running.status().quarantined
        assert replicas[-1].seats == [8]
        await world.stop_all()

    world = World(1, size=1, machine=machine)
    world.run(lambda *_: scenario())


@pytest.mark.slow
def test_recovery_reports_a_quarantine():
    with Service() as service:
        quarantined(service).advance(1).stop(*service.ids)
        found = []
        for id in service.ids:
            service.host(id).disk.fault = lambda *_: None
            found.append(inspect(service.host(id).disk, random.Random(0)).quarantine)
        assert "Bookings.seats" in found[0]
        assert found[1:] == [None, None]


@pytest.mark.slow
def test_calls_wait_while_a_quarantine_cannot_be_written():
    with Service() as service:
        host = diverging(service).host(1)
        service.ask(2, "book", 1)  # Its result differs. Comparing states would need a checkpoint.
        host.fill_disk(0)
        service.expect(lambda: service.status(1).diverged, "the operator is told")
        assert (service.status(1).quarantined, service.status(1).verifying) == (False, True)
        with pytest.raises(Unavailable, match="verifying"):
            service.ask(1, "all")
        host.disk.capacity_bytes = None
        service.expect(lambda: service.status(1).quarantined, "the write is repeated")
        assert service.lose_power(1).deploy(release(), 1).status(1).quarantined


@pytest.mark.slow
def test_label_outlasts_the_log_of_its_checkpoint():
    """Release 0.3.0 has stored the quarantine only there."""
    with Service() as service:
        quarantined(service, segment_bytes=4096).advance(0.5)
        replica = probe.replica(service.host(1).running)
        replica.checkpoints.is_enabled, index = False, replica.checkpoints.newest.last_included_index
        while service.status(1).first_index <= index + 1:
            for _ in range(30):
                service.ask(2, "book", 99)
            snapshot(service, 1)
        host = service.advance(0.5).kill(1).host(1)
        host.disk.fault = lambda *_: None
        host.disk.remove("AUDIT")
        service.deploy(release(), 1)
        assert service.status(1).quarantined
        origin = probe.runtime(host.running).opened.origin
        assert (origin.checkpoint, origin.label.program) == (None, replica.context.program)


@pytest.mark.slow
@pytest.mark.parametrize("operations", range(48))
def test_power_loss_during_a_repair_leaves_no_wrong_state_in_use(operations):
    with Service() as service:
        wrong = snapshot(quarantined(service).advance(1), 1)
        host = service.host(1)
        host.lose_power_after(operations)
        service.spawn(lambda node: node.repair(), at=1)
        service.advance(2)
        if host.up:
            service.lose_power(1)
        if service.deploy(release(), 1).settle().status(1).quarantined:
            service.call(lambda node: node.repair(), at=1)
        assert service.ask(1, "all") == [8]
        assert snapshot_in_backup(service, 1) != wrong


def test_wrong_snapshot_stays_rejected_after_a_restart():
    with Service() as service:
        wrong = repaired_without_a_new_snapshot(service)
        service.kill(1).deploy(release(), 1)
        assert probe.raft(service.host(1).running).snapshot != wrong
        assert snapshot_in_backup(service.settle(), 1) != wrong


@pytest.mark.slow
def test_backup_replaces_a_rejected_snapshot():
    with Service() as service:
        wrong = repaired_without_a_new_snapshot(service)
        probe.runtime(service.host(1).running).opened.snapshots.log_needs_bytes = int
        assert snapshot_in_backup(service, 1) != wrong


@pytest.mark.slow
def test_start_from_a_rejected_snapshot_is_quarantined():
    with Service() as service:
        repaired_without_a_new_snapshot(service)
        assert service.lose_checkpoints(1).deploy(release(), 1).status(1).quarantined
        service.settle().call(lambda node: node.repair(2), at=1)
        assert service.seats() == [[8]] * 3


def repaired_without_a_new_snapshot(service):
    wrong = snapshot(quarantined(service).advance(1), 1)
    probe.runtime(service.host(1).running).opened.snapshots.log_needs_bytes = lambda: 1 << 80
    service.call(lambda node: node.repair(), at=1)
    service.expect(lambda: service.events("snapshot_failed"), "the next snapshot finds no space")
    return wrong


def with_a_member_behind(service):
    """Node 2 leads, and node 1 needs its snapshot, whose requests are lost until the returned function is called."""
    service.deploy(release()).settle().transfer(2)
    service.stop(1)
    for seat in (1, 2):
        service.ask(2, "reserve", seat)
        snapshot(service, 2)
    transfers = probe.replica(service.host(2).running).context.engine.snapshots
    transfers.asked = lambda peer, call: None
    service.deploy(release(), 1).advance(0.5)
    return lambda: delattr(transfers, "asked")


def expect_all_to_serve(service):
    # A download whose requests were lost begins again after ten election timeouts.
    service.expect(lambda: service.events("snapshot_installed"), "node 1 catches up", within=60)
    assert service.seats() == [[1, 2]] * 3


def hasty_auditor(host):
    """The auditor of an edited program, which takes the first state that is offered."""
    auditor = probe.replica(host.running).auditor
    auditor._provenance._logged_by = "another"
    auditor.reports.have_judged = lambda index: True
    return auditor


@pytest.mark.slow
def test_contradicted_leader_takes_no_state_from_a_member_that_needs_its_snapshot():
    with Service() as service:
        resume, host = with_a_member_behind(service), service.host(2)
        auditor = hasty_auditor(host)
        service.host(3).pause()  # The report of node 1 arrives first.
        host.gate.enter(partial(auditor.contradicted, host.raft.commit_index, "it differs", is_fatal=False))
        resume()
        service.advance(0.2).host(3).resume()
        service.expect(lambda: service.events("repaired"), "node 3 supplies the state")
        expect_all_to_serve(service)


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_leader_waits_for_its_source_only_if_it_can_send_it_a_snapshot(has_snapshot):
    with Service() as service:
        resume, host = with_a_member_behind(service), service.host(2)
        service.spawn(lambda node: node.repair(1), at=2)
        service.advance(1)
        for each in [] if has_snapshot else list(host.raft.state.snapshots):
            host.gate.enter(partial(probe.replica(host.running).context.engine.snapshot_lost, each))
        resume()
        event = "repaired" if has_snapshot else "repair_failed"
        service.expect(lambda: service.events(event), "the repair ends", within=60)
        expect_all_to_serve(service)


@pytest.mark.slow
@pytest.mark.parametrize("is_fatal", [False, True])
def test_contradicted_node_asks_the_next_member_after_it_has_become_the_leader(is_fatal):
    with Service() as service:
        resume = with_a_member_behind(service)
        snapshot(service, 3)
        service.ask(2, "reserve", 3)
        snapshot(service.advance(0.3), 3)
        service.objects[3].seats.append(99)
        host = service.host(3)
        auditor = hasty_auditor(host)
        service.host(2).pause()  # The report of node 1 arrives first.
        host.gate.enter(
            partial(auditor.contradicted, host.raft.commit_index, "it differs", is_fatal=is_fatal)
        )
        service.advance(0.2).host(2).resume()
        assert auditor.repair.source == 1
        service.transfer(3)
        resume()
        assert service.advance(5).ask(3, "all") == [1, 2, 3]


def with_a_slow_download(service):
    """Node 1 takes the state of node 2, which sends it nothing until the returned function is called."""
    service.deploy(release()).settle().ask(2, "reserve", 1)
    service.advance(8).objects[2].seats.append(2)  # No comparison follows.
    transfers = probe.replica(service.host(2).running).context.engine.snapshots
    held, asked = [], transfers.asked
    transfers.asked = lambda peer, call: held.append(call) if peer == 1 else asked(peer, call)
    service.spawn(lambda node: node.repair(2), at=1)
    service.expect(lambda: held, "the download begins")

    def resume():
        del transfers.asked
        for call in held:
            service.host(2).gate.enter(partial(asked, 1, call))

    return resume


def occupy_the_source(service):
    """Node 2 begins an endless repair, so it reports that it supplies no state."""
    probe.replica(service.host(2).running).context.engine.snapshots.fetch = lambda *_: None
    service.spawn(lambda node: node.repair(3), at=2)
    return service


@pytest.mark.slow
def test_restart_after_a_failed_repair_keeps_the_own_state():
    with Service() as service:
        resume = with_a_slow_download(service)
        occupy_the_source(service).expect(lambda: service.events("repair_failed"), "the repair ends")
        resume()
        service.advance(0.5).kill(1).deploy(release(), 1)
        assert service.objects[1].seats == [1]
        assert not service.files(1, ".snapshot")


@pytest.mark.slow
def test_repair_needs_no_source_once_its_file_has_arrived(monkeypatch):
    downloads, downloaded = [], Repair.downloaded
    monkeypatch.setattr(Repair, "downloaded", lambda *arguments: downloads.append(arguments))
    with Service() as service:
        with_a_slow_download(service)()
        service.expect(lambda: downloads, "the file has its name")
        service.kill(2).advance(3).host(1).gate.enter(partial(downloaded, *downloads[0]))
        assert not service.events("repair_failed")
        service.expect(lambda: service.events("repaired"), "the repair ends")
        assert service.objects[1].seats == [1, 2]


@pytest.mark.slow
def test_repair_ignores_the_download_of_an_earlier_one():
    with Service() as service:
        resume = with_a_slow_download(service)
        occupy_the_source(service).expect(lambda: service.events("repair_failed"), "the repair ends")
        repair = service.spawn(lambda node: node.repair(3), at=1)
        service.advance(1)
        resume()
        assert repair.result().source == 3
        assert service.ask(1, "all") == [1]


@pytest.mark.slow
def test_repair_continues_if_another_one_replaces_the_offered_file():
    with Service() as service:
        resume = with_a_slow_download(service)
        service.objects[2].seats.pop()  # Two files of one index may have different bytes.
        service.call(lambda node: node.repair(2), at=3)
        resume()
        service.expect(lambda: len(service.events("repaired")) == 2, "both repairs end")
        assert service.seats() == [[1]] * 3


@pytest.mark.slow
def test_repair_fails_if_the_offered_file_cannot_be_read():
    with Service() as service:
        resume, disk = with_a_slow_download(service), service.host(2).disk
        disk.fault = lambda *_: None
        for name in service.files(2, ".checkpoint"):
            disk.remove(name)
        resume()
        service.expect(lambda: service.events("repair_failed"), "the repair ends")
        service.call(lambda node: node.repair(2), at=1)
        assert service.ask(1, "all") == [1, 2]


@pytest.mark.slow
def test_damaged_audit_file_prevents_a_start():
    with Service() as service:
        disk = quarantined(service).kill(1).host(1).disk
        disk.fault = lambda *_: None
        disk.open("AUDIT").pwrite([b"x"], 3)
        with pytest.raises(ConfigurationError, match=r"AUDIT is damaged.*totora repair"):
            service.deploy(release(), 1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", marked(range(6), release_from=2))
def test_random_runs_diverge_and_repair(seed):
    report = simulate(
        Plan(seed=seed, seconds=25, size=3, workload="tally", faults=("diverge", "repair", "kill"))
    )
    assert report.violation is None
    assert report.injected["diverge"]


@pytest.mark.slow
def test_random_run_repairs_a_node_whose_promotion_waits_for_that(monkeypatch):
    """Two voters answer no call while one is quarantined. So the members settle only after its repair."""
    run = Simulation(Plan(seed=0, seconds=25, size=1, workload="tally", faults=("members",)), faults=[])
    world, begin, joining = run.world, run.workload.begin, set()

    def change(wanted):
        leader = world.hosts[1]
        asked = Change((wanted,), (), leader.raft.configuration.version)
        request(leader, partial(probe.runtime(leader.running).requests.change, asked, 60))

    async def promote_quarantined_learner():
        learner = world.hosts[2]
        change(Wanted(2, *world.addresses[2], voter=False))
        await world.sleep(5)
        run.workload.diverge(learner)
        run.injector.copies = None  # As the fault `diverge` does, because the run now expects a quarantine.
        await world.until(lambda: learner.running.has_diverged)
        await world.until(lambda: 2 in world.hosts[1].raft.state.lagging)
        change(Wanted(2))
        await world.sleep(5)
        joining.update(world.hosts[1].raft.configuration.joining)

    def begin_with_promotion(seconds):
        begin(seconds)
        world.task(promote_quarantined_learner())

    monkeypatch.setattr(run.workload, "begin", begin_with_promotion)
    assert run.run().violation is None
    assert joining == {2}, "the promotion has waited"
