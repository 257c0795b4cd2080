"""The directory in which a stored machine keeps its files, and the space that is left beside it."""

import os
import shutil
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Final

from ...ports import DiskUsage
from .files import temporary_directory

MACHINE_DIRECTORY: Final = "machine"
"""The name of the subdirectory of a data directory in which a state machine on disk keeps its files."""


@contextmanager
def machine_directory(data_dir: str | None) -> Generator[str]:
    """Provide the directory for the files of a state machine, for `Ports.machine_directory`.

    Without `data_dir` it is temporary: the log ends with the node, so the machine's data must end with it too.
    """
    if data_dir is None:
        with temporary_directory("totora-machine-") as folder:
            yield folder
    else:
        directory = Path(data_dir, MACHINE_DIRECTORY)
        directory.mkdir(mode=0o700, exist_ok=True)
        yield str(directory)


def disk_usage(data_dir: Path) -> DiskUsage:
    """Measure the used and free space of a data directory, for `Ports.disk_usage`.

    The directory of the machine may be on another disk, and then the fuller one counts.
    """
    machine = data_dir / MACHINE_DIRECTORY
    disks = (shutil.disk_usage(each) for each in (data_dir, machine) if each == data_dir or each.is_dir())
    disk = min(disks, key=lambda each: each.free)
    unfinished_bytes = _size_of(data_dir / f"{name}.tmp" for name in ("snapshot", "checkpoint", "incoming"))
    return DiskUsage(disk.total, disk.free, _size_of(machine.glob("*")), unfinished_bytes)


class FreeBytes:
    """Measures the free space of a data directory with one system call for each disk, for `Ports.free_bytes`."""

    def __init__(self, data_dir: str) -> None:
        self._data_dir = data_dir

    @cached_property
    def _places(self) -> list[str]:
        """One directory on each disk. They are found at the first use, when the machine's directory exists."""
        places = self._data_dir, os.path.join(self._data_dir, MACHINE_DIRECTORY)
        return list({os.stat(each).st_dev: each for each in places}.values())

    def __call__(self) -> int | None:
        # Some network file systems report no size.
        return min((disk.free for disk in map(shutil.disk_usage, self._places) if disk.total), default=None)


def _size_of(files: Iterable[Path]) -> int:
    size_bytes = 0
    for file in files:
        # Another thread may have removed the file since it was listed.
        with suppress(FileNotFoundError):
            size_bytes += file.stat().st_size
    return size_bytes
