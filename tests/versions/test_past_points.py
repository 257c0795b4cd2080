"""`totora export` and `totora restore --at` execute old commands with another Python or SQLite only if that is accepted."""

import sqlite3
from contextlib import closing

import pytest

from tests.cli.in_process import invoke
from tests.versions.backups import take_backup
from tests.versions.hosts import NEW_PYTHON, NEW_SQLITE, OLD, Installed
from tests.versions.kinds import KINDS, SELECT
from tests.versions.site import Site
from totora.sim import World

pytestmark = pytest.mark.slow

_, _, DISK, MEMORY = KINDS


@pytest.fixture
def back_up(monkeypatch, tmp_path):
    """Write twice with the old versions, and return the backup, the index of the first write, and the site."""

    def back_up(kind, pause_s, versions_of_tools):
        async def run(_):
            await site.start(1, OLD)
            await site.leader()
            assert await site.write()
            index = site.hosts[1].raft.commit_index
            assert await site.write()
            await site.sleep(pause_s)
            return index, await take_backup(site)

        world = World(1, size=1, machine=kind.machine)
        site = Site(world, Installed(monkeypatch, world), kind, pause_s=None)
        index, backup = world.run(run)
        (tmp_path / "backup").write_bytes(backup.content)
        site.installed.of_tools = versions_of_tools
        return str(tmp_path / "backup"), index, site

    return back_up


# Within a few seconds of a command, only the checkpoint names the versions. Later, the log does too.
pauses = pytest.mark.parametrize("pause_s", [0, 8])


@pauses
@pytest.mark.parametrize("versions", [NEW_PYTHON, NEW_SQLITE], ids=repr)
def test_export_needs_the_former_versions_or_the_option(back_up, tmp_path, pause_s, versions):
    def export(*words):
        plain = tmp_path / "plain.db"
        plain.unlink(missing_ok=True)
        options = f"--data={backup}", f"--sqlite={plain}", "--objects=tests.versions.kinds:disk"
        if (result := invoke("export", *options, *words)).exit_code:
            return result.stderr
        with closing(sqlite3.connect(plain)) as db:
            return dict(db.execute(SELECT))

    backup, index, site = back_up(DISK, pause_s, versions)
    assert export() == site.acknowledged, "the saved rows need no command"
    assert f"--accept-replay {index}" in export(f"--at={index}")
    assert f"--accept-replay {index}" in export(f"--at={index}", f"--accept-replay={index - 1}")
    assert export(f"--at={index}", f"--accept-replay={index}").keys() == {1}
    site.installed.of_tools = OLD
    assert export(f"--at={index}") == {1: site.acknowledged[1]}


@pauses
@pytest.mark.parametrize(
    ("kind", "versions", "is_refused"),
    [
        (DISK, OLD, False),
        (DISK, NEW_SQLITE, True),
        (MEMORY, NEW_SQLITE, False),
        (MEMORY, NEW_PYTHON, True),
    ],
    ids=lambda value: getattr(value, "name", repr(value)),
)
def test_restore_of_a_past_point(back_up, tmp_path, pause_s, kind, versions, is_refused):
    backup, index, _ = back_up(kind, pause_s, versions)
    words = "restore", backup, "--id=1", f"--data={tmp_path / 'new'}", f"--at={index}", "--write"
    if is_refused:
        assert f"--accept-replay {index}" in invoke(*words).stderr
        assert not (tmp_path / "new").exists()
        words += (f"--accept-replay={index}",)
    assert invoke(*words).exit_code == 0


@pytest.mark.parametrize("kind", [DISK, MEMORY], ids=lambda kind: kind.name)
def test_point_after_an_upgrade_needs_only_the_new_versions(monkeypatch, tmp_path, kind):
    async def run(_):
        for versions in OLD, NEW_PYTHON:
            await site.end(site.up)
            await site.start(1, versions)
            await site.sleep(2)
            assert await site.write()
        index = site.hosts[1].raft.commit_index
        assert await site.write()
        return index, await take_backup(site)

    world = World(1, size=1, machine=kind.machine)
    site = Site(world, Installed(monkeypatch, world), kind, pause_s=None)
    index, backup = world.run(run)
    (path := tmp_path / "backup").write_bytes(backup.content)
    words = "restore", str(path), "--id=1", f"--data={tmp_path / 'new'}", f"--at={index}"
    assert "--accept-replay" in invoke(*words).stderr
    site.installed.of_tools = NEW_PYTHON
    assert invoke(*words).exit_code == 0
