"""Paths in the source of totora, for checks that select files by their names."""

from pathlib import Path
from typing import Final

import totora

SOURCE: Final = Path(totora.__file__).parent


def source_path(name: str) -> Path:
    """Return a file or folder of the package. It must exist, because a check that selects nothing cannot fail."""
    path = SOURCE / name
    assert path.is_file() or (path / "__init__.py").is_file(), f"the source has {name}"
    return path


def module_name(name: str) -> str:
    """Return the name under which this file or folder is imported."""
    return ".".join(source_path(name).relative_to(SOURCE.parent).with_suffix("").parts)
