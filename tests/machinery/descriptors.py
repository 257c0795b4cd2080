"""Exhausts the file descriptors of this process."""

import os
import resource
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

ROOM: Final = 100


def null() -> int:
    return os.open(os.devnull, os.O_RDONLY)


@contextmanager
def exhausted_descriptors() -> Generator[None]:
    """Use up all file descriptors that this process may open."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = max(int(path.name) for path in Path("/dev/fd").iterdir())
    taken: list[int] = []
    resource.setrlimit(resource.RLIMIT_NOFILE, (highest + ROOM, limits[1]))
    try:
        with suppress(OSError):
            while True:
                taken.append(null())
        yield
    finally:
        for descriptor in taken:
            os.close(descriptor)
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
