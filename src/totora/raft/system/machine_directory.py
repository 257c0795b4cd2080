"""The directory in which a stored machine keeps its files."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from .files import temporary_directory

MACHINE_DIRECTORY: Final = "machine"
"""Its name in the data directory."""


@contextmanager
def machine_directory(data_dir: str | None) -> Generator[str]:
    """`Ports.machine_directory`. data_dir: None: the log ends with the node, so the data must end with it too."""
    if data_dir is None:
        with temporary_directory("totora-machine-") as folder:
            yield folder
    else:
        directory = Path(data_dir, MACHINE_DIRECTORY)
        directory.mkdir(mode=0o700, exist_ok=True)
        yield str(directory)
