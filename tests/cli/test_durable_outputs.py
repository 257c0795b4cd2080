"""`export` and `certs` sync the names of their files before they report success."""

import errno
import os
import stat

import pytest

from tests.sqlite.existing import SIMPLE, execute, restore, totora

pytestmark = pytest.mark.slow


@pytest.fixture(params=["export", "certs", "certs --renew"])
def command(request, tmp_path):
    """The words of a command that writes below the folder `out`."""
    (tmp_path / "out").mkdir()
    if request.param == "export":
        assert restore(execute(tmp_path / "old.db", SIMPLE), None, "--write").exit_code == 0
        return "export", "--data", tmp_path / "1", "--sqlite", tmp_path / "out/plain.db"
    words = "certs", "client", "--dir", tmp_path / "out/new/certs"
    if request.param == "certs":
        return words
    assert totora(*words).exit_code == 0
    return *words, "--renew"


def on_directory_sync(monkeypatch, function):
    def sync(descriptor):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            function(descriptor)

    monkeypatch.setattr("totora.raft.system.disk._sync_drive", lambda _: False)
    monkeypatch.setattr(os, "fsync", sync)


def test_every_new_name_is_synced(command, tmp_path, monkeypatch):
    def names():
        return {(each.name, each.stat().st_ino) for each in (tmp_path / "out").rglob("*")}

    def note(directory):
        synced.update((name, os.stat(name, dir_fd=directory).st_ino) for name in os.listdir(directory))

    before, synced = names(), set()
    on_directory_sync(monkeypatch, note)
    assert totora(*command).exit_code == 0
    assert set() < names() - before <= synced


@pytest.mark.parametrize("code", ["EINVAL", "ENOTSUP", "EACCES", "EIO"])
def test_only_a_failure_of_the_disk_fails_the_command(command, monkeypatch, code):
    def fail(_directory):
        raise OSError(getattr(errno, code), "no sync")

    on_directory_sync(monkeypatch, fail)
    result = totora(*command)
    assert bool(result.exit_code) == ("cannot be synced" in result.output) == (code == "EIO")
