"""Refuses a path for a node's data with which the node would forget its writes, or ignore those that it has."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...errors import ConfigurationError
from ..storage.identity import IDENTITY, read_identity
from .disk import RealDisk, without_links

IN_MEMORY: Final = ":memory:"
"""The value of `data_dir` that asks for a node without a directory."""


def directory_for(data_dir: str | os.PathLike[str] | None) -> str | None:
    """Return the directory for the argument `data_dir`, or None for `IN_MEMORY`. Raises ConfigurationError."""
    if data_dir is None:
        raise ConfigurationError(
            f"a node needs a directory to keep its writes: pass data_dir (--data), or {IN_MEMORY!r} if it may lose them"
        )
    path = os.fsdecode(data_dir)
    if path != IN_MEMORY:
        require_intended(path)
        return path
    # A restore and the releases before 0.18.0 take this name for that of a directory.
    if _has_node(Path(path)):
        raise ConfigurationError(
            f"data_dir={path!r} would ignore the data in {os.path.abspath(path)!r}: pass that full path, or remove it"
        )
    return None


def require_intended(path: str) -> None:
    """Raise ConfigurationError if the path is probably a slip, with which the node would start empty."""
    # Expanding `~` here would abandon the data that an earlier release has stored under the literal name.
    if not path or os.path.expanduser(path) != path:
        raise ConfigurationError(
            f"data_dir={path!r} would mean {os.path.abspath(path)!r}: pass that full path if the node has its data "
            "there, or else the intended one"
        )
    if (above := ignored_node(path)) is not None:
        raise ConfigurationError(
            f"{path} is within the data directory {above}, so the node would start empty: use that directory, or one "
            "outside it"
        )


def ignored_node(path: str | os.PathLike[str]) -> Path | None:
    """Return the data directory that contains this path, unless the path already has the data of a node."""
    own = Path(without_links(path))
    if os.path.exists(own / IDENTITY):
        return None
    return next(filter(_has_node, own.parents), None)


def _has_node(directory: Path) -> bool:
    # The file is read, because another program may have one with this name, for example in the home directory.
    with suppress(OSError, ConfigurationError):
        read_identity(RealDisk(str(directory), read_only=True))
        return True
    return False
