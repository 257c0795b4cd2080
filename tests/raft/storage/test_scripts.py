"""The file `SCRIPTS` refuses a program whose scripts differ from those that have run."""

import random

import pytest

from totora.errors import ConfigurationError
from totora.raft.storage.scripts import SCRIPTS, ScriptsFile
from totora.sim.env.disk import MemoryDisk

CHECKSUMS = {1: "tables", 2: "second", 3: "third"}


@pytest.fixture
def disk():
    """The scripts up to version 2 have run, and then the power has failed."""
    disk = MemoryDisk()
    ScriptsFile(disk, CHECKSUMS).record(2)
    disk.crash(random.Random(1), "lost")
    return disk


@pytest.mark.parametrize("pending", [{}, {3: "corrected"}, {3: "third", 4: "fourth"}])
def test_scripts_that_have_not_run_may_change(disk, pending):
    ScriptsFile(disk, {1: "tables", 2: "second"} | pending)


@pytest.mark.parametrize(
    ("checksums", "remedy"),
    [
        (CHECKSUMS | {1: "edited"}, r"put a change into migrations\[3\]"),
        (CHECKSUMS | {2: "edited"}, r"put a change into migrations\[3\]"),
        ({1: "tables"}, r"lacks migrations\[2\]"),
    ],
)
def test_other_scripts_are_refused(disk, checksums, remedy):
    with pytest.raises(ConfigurationError, match=remedy):
        ScriptsFile(disk, checksums)


def test_tables_that_are_built_again_do_not_lower_the_version(disk):
    ScriptsFile(disk, CHECKSUMS).record(1)
    with pytest.raises(ConfigurationError, match="have version 2"):
        ScriptsFile(disk, CHECKSUMS | {2: "edited"})


def test_damaged_file_is_refused(disk):
    disk.flip(SCRIPTS, 20)
    with pytest.raises(ConfigurationError, match="is damaged"):
        ScriptsFile(disk, CHECKSUMS)
