"""Tests that every sync of the storage is needed: without any one of them, a run with power failures fails.

An unnecessary sync makes every write slower, and a missing one loses data. `kill -9` is not sufficient for these tests,
because the kernel keeps unsynced data.
"""

import ast
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import totora.raft.storage
from tests.offline import test_backup
from tests.raft.node.simulated.power_failures import append_under_faults
from tests.raft.node.simulated.witness import Witness
from tests.raft.storage import (
    test_checkpoint_files,
    test_identity,
    test_lost_power,
    test_reserve,
    test_snapshot_crashes,
)
from tests.raft.storage.crash_points import crash_before
from tests.raft.storage.power_failures import live_through_power_failures
from totora.sim.env.disk import MemoryDisk, MemoryFile
from totora.sim.world import World

pytestmark = pytest.mark.slow

STORAGE = Path(totora.raft.storage.__file__).parent
KNOWN_LIVES = (0, 1, 9, 24, 81)
"""Seeds of random runs that detected a missing sync before. They make the search fast in most cases."""
KNOWN_OPERATIONS = (0, 75)
"""Operations in the sequence of snapshots. A crash at one of them detected a missing sync before."""
RUNS_BEFORE_SCRIPTS = 200
LIVES_MAX = 4_000
"""The maximum number of random runs. The rarest missing sync is detected by one run in 400."""


@dataclass(frozen=True)
class Sync:
    """A call in the storage that syncs a file, by itself or as part of a write, or the directory."""

    path: Path
    function: str
    first_line: int
    last_line: int
    kind: str

    def __str__(self) -> str:
        return f"{self.path.stem}.{self.function}:{self.kind}:{self.first_line}"

    def is_asking(self, frame: Any) -> bool:
        code = frame.f_code
        return bool(
            code.co_filename == str(self.path) and self.first_line <= frame.f_lineno <= self.last_line
        )


def syncs() -> list[Sync]:
    found = []
    for path in sorted(STORAGE.glob("*.py")):
        for function in ast.walk(ast.parse(path.read_text())):
            if not isinstance(function, ast.FunctionDef):
                continue
            for call in ast.walk(function):
                if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Attribute):
                    continue
                writing = any(keyword.arg == "sync" for keyword in call.keywords)
                if call.func.attr in ("sync", "sync_dir") or writing:
                    last = call.end_lineno or call.lineno
                    found.append(Sync(path, function.name, call.lineno, last, call.func.attr))
    return found


def without(sync: Sync, patch: pytest.MonkeyPatch) -> None:
    """Skip this sync, but report it as done."""

    def leave_out(kind: type, name: str) -> None:
        real: Callable[[Any], None] = getattr(kind, name)

        def maybe(self: Any) -> None:
            asking = sys._getframe(1)
            if asking.f_code is MemoryFile.pwrite.__code__ and asking.f_back:
                asking = asking.f_back
            if not sync.is_asking(asking):
                real(self)

        patch.setattr(kind, name, maybe)

    leave_out(MemoryFile, "sync")
    leave_out(MemoryDisk, "sync_dir")


def is_detected() -> bool:
    """Return whether a test detects the missing sync.

    The tests are random runs of a cluster and of a disk, and two long sequences with a power failure at every operation. Runs
    that detected a missing sync before come first.
    """
    try:
        test_backup.test_backup_is_on_stable_storage()
        test_checkpoint_files.test_removed_checkpoint_stays_removed()
        test_identity.test_promise_is_durable_before_it_is_sent()
        test_lost_power.test_sync_mark_is_written_after_its_data()
        test_reserve.test_file_whose_size_was_never_synced_is_not_kept_in_reserve()
        live(KNOWN_LIVES)
        for seed in range(3):
            world = World(seed)
            append_under_faults(world, Witness(world).acknowledged, rounds=60)
        for number in KNOWN_OPERATIONS:
            test_snapshot_crashes.crash_before(number, "lost", seed=number)
        live(range(RUNS_BEFORE_SCRIPTS))
        for script in (test_snapshot_crashes.crash_before, crash_before):
            number = 0
            while script(number, "lost", seed=number):
                number += 1
        live(range(RUNS_BEFORE_SCRIPTS, LIVES_MAX))
    except Exception:
        return True
    return False


def live(seeds: Iterable[int]) -> None:
    for seed in seeds:
        live_through_power_failures(seed)


def test_syncs_are_found() -> None:
    """The list below must match the current code."""
    names = [sync.function for sync in syncs()]
    assert {"_flush", "_begin_segment", "_repair_tail", "write_checked"} <= set(names)


@pytest.mark.parametrize("sync", syncs(), ids=str)
def test_missing_sync_is_detected(sync: Sync, monkeypatch: pytest.MonkeyPatch) -> None:
    without(sync, monkeypatch)
    assert is_detected(), f"{sync} is missed by nobody: is it needed?"
