"""Temporary folders for benchmarks. They are on a real disk and never in /tmp, which may be in memory."""

import contextlib
import shutil
import tempfile
from collections.abc import Generator
from pathlib import Path
from typing import Final

__all__ = ["ROOT", "scratch"]

ROOT: Final = Path(__file__).resolve().parents[2]


@contextlib.contextmanager
def scratch(parent: Path | None) -> Generator[Path]:
    """Create a folder in `parent`, and remove it at the end. Default: in build/ of the project."""
    parent = parent or ROOT / "build"
    parent.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix="bench-", dir=parent))
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)
