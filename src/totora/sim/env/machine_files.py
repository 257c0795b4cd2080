"""`MachineFiles`: the directory of a stored machine on a simulated host.

The machine may use any library, so the directory is a real one. Between two starts its files are kept in memory, and each
start gets a new directory. So whatever a crashed machine still writes has no effect.
"""

import os
import shutil
import tempfile
from collections.abc import Generator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from ...raft.system.files import read_locked_file
from ...types import Random
from .sampling import pick


class Link(NamedTuple):
    """A symbolic link."""

    target: str


type Image = Mapping[str, bytes | Link | None]
"""The contents of a directory at one moment, by relative path. None stands for a subdirectory, which may be empty."""

IMAGES_MAX: Final = 8
KEPT_SHARE: Final = 0.25
"""The probability with which `MachineFiles.may_keep` saves a copy of the current files.

A power failure takes the files back to one of the latest copies, or to the last sync.
"""


def read_image(directory: Path) -> Image:
    """Read all files of a directory, as a process that is killed now would leave them."""
    image: dict[str, bytes | Link | None] = {}
    for path in directory.rglob("*"):
        name = str(path.relative_to(directory))
        if path.is_symlink():
            image[name] = _read_link(path, directory)
        elif path.is_dir():
            image[name] = None
        elif path.is_file():
            image[name] = read_locked_file(path)
    return image


def _read_link(path: Path, directory: Path) -> Link:
    """Read a symbolic link.

    An absolute target within the directory becomes a relative one, because the next start gets another directory.
    """
    target = path.readlink()
    for root in (directory, directory.resolve()):
        if target.is_relative_to(root):
            parent = root / path.parent.relative_to(directory)
            return Link(os.path.relpath(target, parent))
    return Link(str(target))


def write_image(image: Image, directory: Path) -> None:
    for name, content in image.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if content is None:
            path.mkdir(exist_ok=True)
        elif isinstance(content, Link):
            path.symlink_to(content.target)
        else:
            path.write_bytes(content)


class MachineFiles:
    """Keeps the files of a host's stored machine across restarts, and simulates what a crash leaves of them.

    rng: a generator that only stored machines use, so that runs without one do not depend on this class.
    """

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._images: list[Image] = [{}]
        """Copies of the files over time. The oldest is on stable storage, and the next start gets the newest."""
        self._directory: Path | None = None
        """The real directory of the running machine, or None if no machine runs."""
        self._used: list[Path] = []

    @property
    def image(self) -> Image:
        """Return the current contents of the machine's directory."""
        return self._images[-1] if self._directory is None else read_image(self._directory)

    def replace(self, image: Image) -> None:
        """Replace all files with those of `image`. Call this only while no machine runs."""
        self._images = [image]

    @contextmanager
    def directory(self) -> Generator[str]:
        """Yield a new real directory with the latest files. This implements `Ports.machine_directory`."""
        self.remove_directories()
        # Create the directory in another thread, because its name is random, which the guard against nondeterminism
        # forbids in this one.
        with ThreadPoolExecutor(1) as thread:
            directory = Path(thread.submit(tempfile.mkdtemp, prefix="totora-sim-").result())
        self._used.append(directory)
        write_image(self._images[-1], directory)
        self._directory = directory
        yield str(directory)
        if self._directory == directory:
            self.process_died()

    def remove_directories(self) -> None:
        """Delete the real directories of all starts so far. The machines that used them must be closed."""
        self._directory = None
        while self._used:
            shutil.rmtree(self._used.pop(), ignore_errors=True)

    def may_keep(self) -> None:
        """Randomly save the current files as a state that a power failure can leave.

        This simulates an operating system that writes its cache to the disk at any time.
        """
        if self._directory is not None and self._rng.random() < KEPT_SHARE:
            self._keep()

    def _keep(self) -> None:
        self._images.append(self.image)
        if len(self._images) > IMAGES_MAX:
            del self._images[1]

    def synced(self) -> None:
        self._images = [self.image]

    def process_died(self) -> None:
        if self._directory is not None:
            self._keep()
            self._directory = None

    def lose_power(self) -> None:
        """Take the files back to a random saved state since the last sync, which may lose the last transactions."""
        if self._directory is not None:
            self.process_died()
            del self._images[pick(self._rng, range(len(self._images))) + 1 :]
