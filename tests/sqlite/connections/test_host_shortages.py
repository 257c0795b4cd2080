"""Writes succeed again whatever the leader's host alone lacks, for each kind of state. See `shortages.py`.

The kind "old_sql" imitates a SQLite that cannot change its temporary directory while it runs.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.waiting import HANG_S
from tests.sqlite.connections.filling import UNSHARE, can_mount

pytestmark = [pytest.mark.release] + [pytest.mark.lacks("mount namespaces")] * (not can_mount())

HAS_EXT4 = os.access("/dev/loop-control", os.W_OK) and not os.getuid() and shutil.which("mkfs.ext4")
LACKS = (
    "bytes",
    "reserve",
    "few_bytes",
    "inodes",
    "temporary_space",
    "temporary_directory",
    "descriptors",
    "threads",
    "address_space",
    "file_size",
    "writable_disk",
    "permissions",
)
ROWS = [
    pytest.param(
        kind, lack, marks=[pytest.mark.lacks("loop devices")] * (lack == "writable_disk" and not HAS_EXT4)
    )
    for kind in ("log", "memory", "sql")
    for lack in LACKS
    # Such a leader may survive, and keep closing the connections whose messages it cannot hold.
    if (kind, lack) != ("log", "address_space")
]


def play(scenario, folder, kind, argument):
    unshare = ["unshare", "--mount"] if argument == "writable_disk" else UNSHARE
    command = [*unshare, sys.executable, "-m", f"{__package__}.shortages", scenario, folder, kind, argument]
    subprocess.run(command, cwd=Path(__file__).parents[3], check=True, timeout=8 * HANG_S)


@pytest.mark.parametrize(("kind", "lack"), [*ROWS, ("old_sql", "temporary_space")])
def test_writes_recover_if_only_the_leader_lacks_something(kind, lack, tmp_path):
    play("leader_lacks", tmp_path, kind, lack)


@pytest.mark.parametrize(("kind", "statement"), [("sql", "update"), ("sql", "sort"), ("old_sql", "update")])
def test_full_temporary_directories_are_named_and_stop_no_node(kind, statement, tmp_path):
    play("temporary_directories_fill", tmp_path, kind, statement)


@pytest.mark.parametrize("lack", ["bytes", "inodes"])
def test_leader_with_a_full_temporary_directory_hands_over_and_keeps_running(lack, tmp_path):
    play("temporary_directory_of_leader_fills", tmp_path, "sql", lack)


@pytest.mark.parametrize("free_mib", ["1", "18"])
def test_follower_repeats_an_entry_that_exceeds_its_temporary_directory(free_mib, tmp_path):
    play("followers_lack_temporary_space", tmp_path, "sql", free_mib)


@pytest.mark.slow
def test_full_temporary_directory_is_reported_and_a_failed_read_causes_a_handover(tmp_path):
    play("leader_cannot_sort", tmp_path, "sql", "")
