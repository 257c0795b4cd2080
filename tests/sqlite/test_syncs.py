"""SQLite syncs a node's files, and a failed sync does not make rows wrong. `make test-power` tries real disks."""

import errno
import os
import sqlite3
from contextlib import closing, nullcontext

import pytest

from tests.sqlite.machines import add, error_of, idle_reader, machine_with, names, run_all
from totora.errors import LocalFailure, StorageError
from totora.rules import RULES
from totora.sqlite.disk import copier
from totora.sqlite.disk.files import DatabaseFile
from totora.sqlite.disk.flushing import Flushing
from totora.sqlite.saving import snapshots

NORMAL, FULL = 1, 2


def settings_of(connection, *pragmas):
    return [connection.execute(f"PRAGMA {pragma}").fetchone()[0] for pragma in pragmas]


def test_sqlite_syncs_its_checkpoints(tmp_path):
    with closing(DatabaseFile(tmp_path).connect_writer()) as writer:
        assert settings_of(writer, "journal_mode", "synchronous", "checkpoint_fullfsync") == [
            "wal",
            NORMAL,
            1,
        ]


def test_sqlite_syncs_the_file_that_it_builds_from_a_snapshot(start, monkeypatch):
    found, build = [], snapshots.build

    def noting(connection, *arguments):
        build(connection, *arguments)
        found.extend(settings_of(connection, "synchronous", "fullfsync"))

    monkeypatch.setattr(snapshots, "build", noting)
    start(name="b").restore(iter(list(start().snapshot())))
    assert found == [FULL, 1]


def failing_sync(_):
    raise OSError(errno.EIO, "the disk has failed")


def stop_at_failed_sync(machine):
    """Add the row `a`, and let the sync of its checkpoint fail."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(copier, "STEP_PAGES", 1)
        patch.setattr(Flushing, "sync", failing_sync)
        run_all(machine, add("a"))
        with pytest.raises(LocalFailure, match="the disk has failed"):
            machine.close()


@pytest.mark.parametrize("other_program", [nullcontext, idle_reader])
def test_pages_that_a_failed_sync_has_lost_are_copied_again(start, tmp_path, other_program):
    start().close()
    file = tmp_path / "a/state.sqlite"
    synced = file.read_bytes()
    machine = start()
    with other_program(file):
        stop_at_failed_sync(machine)
        file.write_bytes(synced)
        assert names(start()) == ["a"]
    assert {each.name for each in file.parent.iterdir()} == {file.name + end for end in ("", "-wal", "-shm")}


def test_failed_sync_at_a_stop_is_noticed(start, tmp_path, monkeypatch):
    run_all(machine := start(), add("a"))
    wal = tmp_path / "a/state.sqlite-wal"
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", failing_sync)
        with pytest.raises(LocalFailure, match="the disk has failed"):
            machine.close()
    os.utime(wal, (0, 0))
    machine = start()
    assert wal.stat().st_mtime > 0, "the start has written the WAL again"
    assert names(machine) == ["a"]


def test_each_start_writes_the_wal_again_until_its_sync_succeeds(start, tmp_path, monkeypatch):
    stop_at_failed_sync(start())
    wal = tmp_path / "a/state.sqlite-wal"
    with monkeypatch.context() as patch:
        patch.setattr("totora.raft.system.disk._sync", failing_sync)
        for _ in range(2):
            os.utime(wal, (0, 0))
            with pytest.raises(StorageError, match="the disk has failed"):
                start()
            assert wal.stat().st_mtime > 0
    assert names(start()) == ["a"]


def test_failed_sync_while_the_wal_is_truncated_stops_the_node(start, tmp_path, monkeypatch):
    class Failing(sqlite3.Connection):
        def executescript(self, script):
            if "wal_checkpoint" in script:
                raise error_of("IOERR_FSYNC")
            return super().executescript(script)

    machine = start(machine_with(migrations={2: "INSERT INTO items (name) VALUES ('a')"}))
    run_all(machine, add("a"))
    monkeypatch.setattr(sqlite3, "Connection", Failing)
    with pytest.raises(LocalFailure, match="IOERR_FSYNC"):
        machine.__totora_hooks__().try_version(2, RULES, lambda: False)
    machine.close()
    assert (tmp_path / "a/state.sqlite-wal").exists()
