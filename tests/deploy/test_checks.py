"""The checks that the scripts make each night, and before a migration."""

import random
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from tests.cli.advice.site import Site
from tests.cli.shell import environment
from tests.cli.statuses import status
from tests.deploy.page import DEPLOY, FOR_DJANGO
from totora.cli.support.stopping import _why_last_original

pytestmark = pytest.mark.slow

STEPS = ["backup", "check-file", "status"]


def run_nightly_unit(folder, programs, nodes="", variables=""):
    """As node 3, with all paths of the host in this folder. programs: the folder that has `totora`."""

    def here(text):
        text = re.sub("/etc/totora|/usr/local/sbin|/var/backups/totora", str(folder), text)
        return text.replace("/opt/totora/bin", str(programs))

    (folder / "environment").write_text(f"TOTORA_ID=3\nTOTORA_NODES={nodes}\n{variables}")
    installed = re.search(r"/usr/local/sbin '-m 755' (.*)", (DEPLOY / "host/install.sh").read_text())[1]
    for script in map(DEPLOY.joinpath, installed.split()):
        (folder / script.name).write_text(here(script.read_text()))
        (folder / script.name).chmod(0o755)
    (command,) = re.findall("ExecStart=(.*)", (DEPLOY / "host/totora-backup.service").read_text())
    return subprocess.run([here(command)], env=environment(), capture_output=True, text=True, check=False)


@pytest.mark.parametrize("failing", ["nothing", *STEPS])
def test_each_failure_fails_the_unit_and_prevents_no_other_step(tmp_path, failing):
    (tmp_path / "totora").write_text(f"#!/bin/sh\necho $1; [ $1 != {failing} ]\n")
    (tmp_path / "totora").chmod(0o755)
    ended = run_nightly_unit(tmp_path, tmp_path)
    assert (ended.returncode, ended.stdout.split()) == (failing in STEPS, STEPS)


def test_host_without_a_nightly_backup_still_runs_the_checks(tmp_path):
    (tmp_path / "totora").write_text("#!/bin/sh\necho $1\n")
    (tmp_path / "totora").chmod(0o755)
    (tmp_path / "restic.env").touch()
    ended = run_nightly_unit(tmp_path, tmp_path, variables="NIGHTLY_BACKUP=no")
    assert (ended.returncode, ended.stdout.split()) == (0, ["check-file", "status"])


@pytest.mark.parametrize(
    ("failing", "size_kib", "free_kib", "is_blamed"),
    [
        ("backup", 4_000, 100, True),
        ("status", 20_000, 1_900, True),  # The backup fits, but the node reports `disk_low`.
        ("status", 4_000, 2_000, False),
        ("backup", 1_000_000, 50_000, False),  # Other files have filled the disk.
        ("nothing", 4_000, 100, False),
    ],
)
def test_failed_night_says_if_the_backups_fill_the_disk(
    tmp_path, monkeypatch, failing, size_kib, free_kib, is_blamed
):
    for day in range(1, 10):
        (tmp_path / f"2027-01-0{day}T030000Z.backup").write_bytes(random.Random(day).randbytes(300 << 10))
    disk = f"echo Filesystem; echo disk {size_kib} {size_kib - free_kib} {free_kib} 99% /"
    for name, text in ("totora", f"[ $1 != {failing} ]"), ("df", disk):
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    ended = run_nightly_unit(tmp_path, tmp_path)
    assert (ended.returncode, ended.stderr) == (failing in STEPS, "")
    assert ("fill their disk: they take 2 MiB" in ended.stdout) == is_blamed
    assert ("lower BACKUP_DAYS" in ended.stdout) == is_blamed


def test_night_finds_a_damaged_index_and_a_lost_host(tmp_path):
    site = Site(tmp_path, "Words", 3)
    redefine = "PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, '{}', '{}')".format
    with site.processes:
        site.start(*site.members)
        site.settle()
        site.write("will")
        site.call("add_index")
        site.edit(3, redefine("recent()", "(123)"), "REINDEX", redefine("(123)", "recent()"))
        site.stop(1)
        site.settle()
        ended = run_nightly_unit(tmp_path, Path(sys.executable).parent, site.nodes(site.members))
    assert ended.returncode == 1
    assert "missing from index newer" in ended.stderr
    assert "node 3 has data that failed its check" in ended.stdout
    assert re.search("1 .* unreachable", ended.stdout)
    assert len(list(tmp_path.glob("*.backup"))) == 1


@pytest.mark.parametrize(
    ("is_last", "when", "steps"),
    [
        (True, "true", []),
        (True, "test -e migrated", ["migrate", "compare", "switch"]),
        (False, "true", ["migrate", "switch"]),
    ],
    ids=["last original", "only after the migration", "another refusal"],
)
def test_deploy_migrates_unless_a_node_is_the_last_with_the_original_rows(tmp_path, is_last, when, steps):
    voters = [replace(status(id, "follower", 1), has_foreign_values=id != 3) for id in (1, 2, 3)]
    last = _why_last_original(3, voters)
    why = f"{last.text} [reason={last.reason}]" if is_last else "node 2: its command has failed"
    folder = shutil.copytree(DEPLOY, tmp_path / "cluster")
    (folder / "environment").write_text(FOR_DJANGO)
    with (folder / "switching.sh").open("a") as switching:
        switching.write("switch_hosts() { echo switch; }")
    with (folder / "common.sh").open("a") as common:
        common.write("""
            on() {
                case $2 in
                *"--can-stop 3"*) if $WHEN; then echo "$WHY" >&2; return 1; fi;;
                *"totora compare"*) echo compare;;
                *.complete*) echo yes;;
                esac
            }
            configure() { :; }
            migrate() { echo migrate | tee migrated; }
            snapshot_if_migrated() { :; }
        """)
    variables = environment(WHY=why, WHEN=when)
    ended = subprocess.run(
        ["./deploy.sh", "2"], cwd=folder, env=variables, capture_output=True, text=True, check=False
    )
    assert (ended.returncode, why in ended.stderr) == (not steps, not steps)
    assert re.findall(r"^\w+$", ended.stdout, re.MULTILINE) == steps
