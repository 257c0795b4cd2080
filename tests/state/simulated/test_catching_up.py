"""A quarantined node sends no snapshot, so it keeps the log that another voter lacks, as far as its disk allows."""

import pytest

from tests.classes.upgrades.bookings import Service, release
from tests.state.simulated.quarantines import quarantined, snapshot
from totora import Replicated, command


def write_snapshots(service, count=3):
    """Nodes 1 and 2 commit, and would compact their logs."""
    for _ in range(count):
        service.ask(2, "reserve", 11)
        service.advance(0.6)
        for id in 1, 2:
            snapshot(service, id)


@pytest.mark.slow
@pytest.mark.parametrize("restart", [None, "stop", "kill"])
@pytest.mark.parametrize("absence", ["stopped", "cut off"])
def test_quarantined_and_lagging_node_can_commit(absence, restart):
    with Service() as service:
        quarantined(service)
        service.stop(3) if absence == "stopped" else service.world.isolate(3)
        write_snapshots(service)
        if restart:
            getattr(service, restart)(1).deploy(release(), 1)
            write_snapshots(service)
        service.kill(2)
        service.deploy(release(), 3) if absence == "stopped" else service.world.heal()
        assert service.advance(5).ask(3, "book", 1) == 9
        service.call(lambda node: node.repair(3), at=1)
        assert service.seats() == [[8, 1]] * 2


@pytest.mark.slow
@pytest.mark.parametrize("end", ["return", "repair", "removal"])
def test_log_is_compacted_once_no_voter_needs_it(end):
    with Service() as service:
        write_snapshots(quarantined(service).stop(3))
        assert service.advance(1).status(1).first_index == 1
        if end == "return":
            service.deploy(release(), 3)
        elif end == "repair":
            service.call(lambda node: node.repair(2), at=1)
            write_snapshots(service)
        else:
            service.call(lambda node: node.members.remove(3), at=2)
        service.expect(lambda: service.status(1).first_index > 1, "the log is compacted")


class Notes(Replicated):
    skew = 0

    @command
    def reserve(self, note: int | bytes) -> int:
        return self.skew if note == 8 else 0


def test_log_for_a_lagging_node_has_a_limit():
    room_bytes = 1 << 20
    with Service() as service:
        service.deploy(Notes, 2, 3, segment_bytes=1 << 16, snapshot_bytes=1 << 16)
        service.deploy(Notes, 1, skew=1).settle().ask(2, "reserve", 8)
        service.expect(lambda: service.status(1).quarantined, "node 1 is quarantined")
        service.stop(3).host(1).fill_disk(room_bytes)
        for written_bytes in range(0, 2 * room_bytes, 1 << 15):
            service.ask(2, "reserve", bytes(1 << 15))
            service.advance(0.25)
            if written_bytes == room_bytes // 4:
                assert service.status(1).first_index == 1
            assert service.host(1).disk.free_bytes() > room_bytes // 4
        assert {(each["node"], each["peer"]) for each in service.events("catch_up_log_dropped")} == {(1, 3)}
