"""Long restores, backups and exports show their progress on a terminal."""

import io
import re
import sys
from contextlib import redirect_stderr

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.cli.shell import started, totora
from tests.sqlite.existing import SIMPLE, execute
from totora.cli.commands.backup import backup, restore
from totora.cli.commands.export import export
from totora.cli.sql import file_export
from totora.cli.support import progress
from totora.offline.backup import Backup, BackupWriter
from totora.raft.storage.snapshots import SnapshotFiles
from totora.sqlite.adoption import intact
from totora.sqlite.saving import snapshots
from totora.types import format_address

pytestmark = pytest.mark.slow


class Screen(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """A SQLite file, a node that runs with its rows, and a backup of that node."""
    folder = tmp_path_factory.mktemp("sources")
    address, http = map(format_address, free_addresses(2).values())
    file, nodes = execute(folder / "shop.db", SIMPLE), f"--nodes=1={address}"
    node = "--id=1", nodes, f"--data={folder}/data"
    assert totora("restore", file, *node, "--write").code == 0
    with started("run", "totora.sqlite.default:service", *node, "--http", http):
        assert totora("health", http, "--wait=60").code == 0
        assert totora("backup", folder / "backup", nodes).code == 0
        yield {"file": file, "nodes": nodes, "backup": folder / "backup"}


RESTORE = "{backup} --id=1 --data=new --write"


@pytest.mark.parametrize(
    ("command", "words", "owner", "function", "line"),
    [
        (backup, "new {nodes}", BackupWriter, "__init__", r"copying the data: \d+ s"),
        (backup, "new {nodes}", BackupWriter, "finish", "copying the data: 0 MiB"),
        (backup, "{backup} --verify", Backup, "verify", r"checking the backup: \d+ s"),
        (restore, RESTORE, Backup, "verify", r"checking the backup: \d+ s"),
        (restore, RESTORE, snapshots, "_insert", r"checking the rows: [1-9]\d?%"),
        (restore, RESTORE, SnapshotFiles, "begin", "writing the data directory: "),
        (restore, "{file} --id=1 --data=new {nodes}", intact, "check_pages", r"checking the file: \d+ s"),
        (export, "--sqlite new {nodes}", BackupWriter, "finish", "copying the data: 0 MiB"),
        (export, "--sqlite new --data={backup}", file_export, "saved_rows", r"saved state: \d+ s"),
        (export, "--sqlite new --data={backup}", snapshots, "_insert", "exporting the rows: 0 MiB"),
    ],
)
def test_long_step_is_shown_while_it_runs(
    command, words, owner, function, line, sources, tmp_path, monkeypatch
):
    screen, original = Screen(), getattr(owner, function)

    def call_when_shown(*arguments, **options):
        before = len(screen.getvalue())
        eventually_in_thread(line, lambda: re.search(line, screen.getvalue()[before:]))
        monkeypatch.setattr(owner, function, original)
        return original(*arguments, **options)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setattr(progress, "EVERY_S", 0.001)
    monkeypatch.setattr(owner, function, call_when_shown)
    with redirect_stderr(screen):
        command.main([word.format(**sources) for word in words.split()], standalone_mode=False)
    assert getattr(owner, function) is original, "the step has run"


@pytest.mark.parametrize(("stream", "every_s"), [(io.StringIO, 0), (Screen, 3_600)], ids=["cron", "short"])
def test_other_backups_stay_silent(stream, every_s, sources, tmp_path, monkeypatch):
    monkeypatch.setattr(progress, "EVERY_S", every_s)
    with redirect_stderr(stream()) as errors:
        backup.main([str(tmp_path / "new"), sources["nodes"]], standalone_mode=False)
    assert "copying" not in errors.getvalue()
