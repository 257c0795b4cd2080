"""Finds another source of totora, so that it can take turns with this one: a folder, or the last release."""

import tarfile
from pathlib import Path

from bench.harness.folders import ROOT

__all__ = ["is_source", "source_prefix"]


def _archive_of(release: str) -> Path:
    return ROOT / "tests/released" / release / "programs.tar.xz"


def _has_package(release: str) -> bool:
    """Whether the tests still keep the source of this release. Of older ones, they keep only the data."""
    if not _archive_of(release).exists():
        return False
    with tarfile.open(_archive_of(release)) as archive:
        return any(member.name.endswith("totora/__init__.py") for member in archive)


def is_source(source: str) -> bool:
    return _has_package(source) or Path(source, "totora/__init__.py").exists()


def source_prefix(source: str, unused_folder: Path) -> list[str]:
    """Return the words before a command that make it import this source. An empty source needs none.

    A released commit is extracted first.
    """
    if not source:
        return []
    if not _has_package(source):
        return ["env", f"PYTHONPATH={Path(source).resolve()}"]
    with tarfile.open(_archive_of(source)) as archive:
        archive.extractall(unused_folder)
    return ["env", f"PYTHONPATH={unused_folder / 'src'}"]
