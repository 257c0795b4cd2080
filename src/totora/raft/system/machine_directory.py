"""The directory in which a stored machine keeps its files, and the space that is left beside it."""

from __future__ import annotations

import shutil
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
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


def _size_of(files: Iterable[Path]) -> int:
    size_bytes = 0
    for file in files:
        # Another thread may have removed the file since it was listed.
        with suppress(FileNotFoundError):
            size_bytes += file.stat().st_size
    return size_bytes
