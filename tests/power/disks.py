"""File systems in image files. An image lacks what is only in the page cache, like a disk after a power cut."""

import ctypes
import fcntl
import itertools
import os
import random
import struct
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

WORK: Final = Path(os.environ["POWER_WORK"])
"""A file system in memory, which `tools/power.sh` has mounted in a private namespace."""
IMAGES: Final = WORK / "images"
MOUNTS: Final = WORK / "disks"

FILE_SYSTEMS: Final = {
    "ext4": ("-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0"),
    "xfs": (),
    "btrfs": (),
}
"""The options of `mkfs` for each file system."""
PAGE_BYTES: Final = 4_096
RANGES_MAX: Final = 256
"""The number of parts into which a large file is torn."""

# These are from the headers of Linux.
FICLONE: Final = 0x40049409
LOOP_SET_STATUS64: Final = 0x4C04
LOOP_GET_STATUS64: Final = 0x4C05
LOOP_INFO64: Final = struct.Struct("32sQ192s")
SYNC_FILE_RANGE_WRITE: Final = 2
SYNC_FILE_RANGE_WAIT_AFTER: Final = 4

_sync_file_range: Final = ctypes.CDLL(None).sync_file_range
_sync_file_range.argtypes = ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint
_new_images: Final = (IMAGES / str(number) for number in itertools.count())


def prepare_images() -> None:
    """Put the folder of the images on XFS, which copies a file atomically and without copying its data."""
    IMAGES.mkdir()
    _run("mount", "-o", "loop,discard", _format(WORK / "images.xfs", "xfs", "5G"), IMAGES)


class Disk:
    """The disk of one node, which is mounted at `path`."""

    def __init__(self, id: int, file_system: str) -> None:
        self.path: Final = MOUNTS / str(id)
        self.path.mkdir(parents=True, exist_ok=True)
        self._file_system = file_system
        self._mount(_format(next(_new_images), file_system, "1G"))

    def close(self) -> None:
        _run("umount", self.path)
        self._image.unlink()

    def copy(self) -> Path:
        """Return a new image with what a power cut would leave now."""
        copy = next(_new_images)
        with self._image.open("rb") as source, copy.open("xb") as target:
            fcntl.ioctl(target, FICLONE, source.fileno())
        return copy

    def boot(self, image: Path) -> None:
        """Continue with an image from `copy`. No process may use the disk."""
        self.close()
        self._mount(image)

    def tear(self, shares: Sequence[float]) -> None:
        """Write some unsynced pages, as the kernel may at any time. Each file draws its share of them from `shares`."""
        for folder, _, names in os.walk(self.path):
            for file in filter(Path.is_file, (Path(folder, name) for name in names)):
                _write_back(file, random.choice(shares))
        # Another program's sync can commit the file system's journal, with the sizes and names of the node's files.
        with tempfile.NamedTemporaryFile(dir=self.path) as other:
            os.fsync(other)

    def fail_to_write(self, name: str) -> None:
        """Let the kernel write a file's unsynced pages while the device fails. Its next sync then reports EIO."""
        with open(_run("findmnt", "-no", "SOURCE", "--mountpoint", self.path), "rb") as device:
            status = fcntl.ioctl(device, LOOP_GET_STATUS64, bytes(LOOP_INFO64.size))
            before, _size_limit, after = LOOP_INFO64.unpack(status)
            # A loop device fails all requests beyond its size.
            fcntl.ioctl(device, LOOP_SET_STATUS64, LOOP_INFO64.pack(before, PAGE_BYTES, after))
            try:
                _write_back(self.path / name, 1)
            finally:
                fcntl.ioctl(device, LOOP_SET_STATUS64, status)

    def _mount(self, image: Path) -> None:
        _run("mount", "-t", self._file_system, "-o", "loop", image, self.path)
        self._image = image


def _write_back(path: Path, share: float) -> None:
    with suppress(FileNotFoundError), path.open("rb") as file:
        size_bytes = os.fstat(file.fileno()).st_size
        range_bytes = (size_bytes // PAGE_BYTES // RANGES_MAX + 1) * PAGE_BYTES
        for offset in range(0, size_bytes, range_bytes):
            if random.random() < share:
                _sync_file_range(file.fileno(), offset, range_bytes, SYNC_FILE_RANGE_WRITE)
        _sync_file_range(file.fileno(), 0, 0, SYNC_FILE_RANGE_WAIT_AFTER)


def _format(image: Path, file_system: str, size: str) -> Path:
    _run("truncate", "-s", size, image)
    _run(f"mkfs.{file_system}", "-q", *FILE_SYSTEMS[file_system], image)
    return image


def _run(*words: str | Path) -> str:
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
