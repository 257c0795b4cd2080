"""Finds another source of totora, so that it can take turns with this one: a folder, or a released commit."""

from __future__ import annotations

import tarfile
from pathlib import Path

from bench.harness.folders import ROOT

__all__ = ["is_source", "source_prefix"]


def _archive_of(release: str) -> Path:
    return ROOT / "tests/released" / release / "programs.tar.xz"


def is_source(source: str) -> bool:
    return _archive_of(source).exists() or Path(source, "totora/__init__.py").exists()


def source_prefix(source: str, unused_folder: Path) -> list[str]:
    """Return the words before a command that make it import this source. An empty source needs none.

    A released commit is extracted first.
    """
    if not source:
        return []
    if not _archive_of(source).exists():
        return ["env", f"PYTHONPATH={Path(source).resolve()}"]
    with tarfile.open(_archive_of(source)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Since Python 3.11.4.
        archive.extractall(unused_folder)
    return ["env", f"PYTHONPATH={unused_folder / 'src'}"]
