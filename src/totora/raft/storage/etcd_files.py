"""Recognises the files of etcd, so that they are neither changed nor reported as damaged."""

from collections.abc import Collection
from typing import Final

from ...errors import ConfigurationError
from ...ports import File
from .identity import IDENTITY

BOLT_MAGIC: Final = b"\xed\xda\x0c\xed"
"""The magic number of etcd's database file, which follows the header of its first page."""


def is_etcd_snapshot(file: File) -> bool:
    """Whether the file begins like a database of etcd."""
    return file.pread(len(BOLT_MAGIC), 16) == BOLT_MAGIC


def refuse_etcd_directory(path: str, names: Collection[str]) -> None:
    """Raise ConfigurationError if these are the files of a data directory of etcd, or of its directory `member`."""
    if IDENTITY not in names and ("member" in names or ("snap" in names and "wal" in names)):
        raise ConfigurationError(
            f"{path} is a data directory of etcd, and was not changed. To import it, run `etcdctl snapshot save FILE` "
            "while etcd runs, then `totora restore FILE` with another directory"
        )
