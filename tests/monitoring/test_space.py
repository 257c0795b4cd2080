"""A disk that fills is a fault while the node still works, with every kind of state."""

import shutil
from types import SimpleNamespace

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery.logs import events
from tests.machinery.nodes import QUICK
from tests.promises.kinds import HEAD, KINDS
from totora import Node, Transactional
from totora.monitoring import Monitor
from totora.raft.node.health import faults
from totora.raft.system.machine_directory import disk_usage
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

MIB = 1 << 20


@pytest.fixture
def disk(monkeypatch):
    """What the file system reports. Nodes ask at each probe."""
    found = SimpleNamespace(total=1_000 * MIB, free=500 * MIB)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: found)
    monkeypatch.setattr(faults, "SECOND_NS", 0)
    return found


def program_of(kind):
    if kind == "log":
        return {"entry_type": str}
    names = {"__name__": __name__}
    exec(HEAD.format(rate=1) + KINDS[kind].source, names)  # noqa: S102
    account = names["Account"]()
    return {"objects": [account]} if isinstance(account, Transactional) else {"machine": account}


def gauge(node, name):
    values = (
        each.samples[0].value for each in Monitor(node).metrics() if each.name == f"totora_disk_{name}_bytes"
    )
    return next(values, 0)


@pytest.mark.parametrize("kind", ["log", *KINDS])
def test_low_disk_is_a_fault_that_leaves_the_node_ready(kind, disk, tmp_path, caplog):
    with Node(1, free_addresses(1), data_dir=tmp_path, settings=QUICK, **program_of(kind)) as node:
        eventually_in_thread("a sample", lambda: gauge(node, "free") == disk.free)
        assert node.status().faults == ()
        disk.free = 90 * MIB
        (fault,) = eventually_in_thread("a fault", lambda: node.status().faults)
        assert fault.startswith("node 1 has only 90 MiB free on its disk, and needs 100 MiB")
        node.wait(node.read_index, timeout_s=HANG_S)
        assert node.wait(Monitor(node).answer, "GET", "/readyz", {}).status == 200
        assert node.status().stopping is None, "a rolling restart counts on it"
        disk.free = 110 * MIB
        eventually_in_thread("it ends", lambda: not node.status().faults)
    assert events(caplog).count("disk_low") == 1


@pytest.mark.parametrize(("total", "spare"), [(1, 2 * QUICK.segment_bytes), (1 << 40, 2 << 30)])
def test_spare_space_has_limits(total, spare, disk, tmp_path):
    disk.total = total
    with Node(1, free_addresses(1), entry_type=str, data_dir=tmp_path, settings=QUICK) as node:
        assert eventually_in_thread("a sample", lambda: gauge(node, "needed")) == spare


def test_rows_count_before_their_first_snapshot(disk, tmp_path):
    disk.free = 102 * MIB
    with Node(
        1, free_addresses(1), machine=(database := SqlDatabase()), data_dir=tmp_path, settings=QUICK
    ) as node:
        db = database.connect(timeout=HANG_S)
        db.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (zeroblob(3000000))")
        db.close()
        assert "free on its disk" in eventually_in_thread("a fault", lambda: node.status().faults)[0]
        assert node.status().snapshot_index == 0


class Large:
    def apply(self, command: int) -> None: ...
    def query(self, query: int) -> None: ...
    def restore(self, parts): ...

    def snapshot(self):
        return iter([bytes(MIB)] * 3)


def test_state_in_memory_counts_unless_its_snapshot_is_being_written(disk, tmp_path):
    disk.free = 102 * MIB
    with Node(1, free_addresses(1), machine=Large(), data_dir=tmp_path, settings=QUICK) as node:
        node.wait(node.apply, 1, timeout_s=HANG_S)
        node.wait(node.snapshot)
        eventually_in_thread("a fault", lambda: node.status().faults)
        (tmp_path / "incoming.tmp").write_bytes(bytes(2 * MIB))
        eventually_in_thread("it ends", lambda: not node.status().faults)


def test_fuller_disk_counts_if_the_machine_has_its_own(tmp_path, monkeypatch):
    (tmp_path / "machine").mkdir()
    sizes = {
        tmp_path: SimpleNamespace(total=9, free=8),
        tmp_path / "machine": SimpleNamespace(total=5, free=1),
    }
    monkeypatch.setattr(shutil, "disk_usage", sizes.get)
    assert disk_usage(tmp_path) == (5, 1, 0, 0)
