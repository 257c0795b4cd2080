"""New data directories in which deployment tools keep files of their own, as they do in those of etcd."""

from pathlib import Path

from ..storage.file_names import files_of_others
from ..storage.identity import IDENTITY
from .disk import RealDisk


def files_to_hide(directory: Path) -> frozenset[str]:
    """Return the files of other programs in a new data directory, which must not prevent a first start or a restore.

    Raises ConfigurationError if the directory has data of etcd, and OSError if it cannot be listed.
    """
    names = RealDisk(str(directory)).list() if directory.is_dir() else []
    return frozenset() if IDENTITY in names else files_of_others(str(directory), names)


def shared_disk(directory: Path) -> RealDisk:
    """Return a disk that neither lists nor removes the files of other programs in a new data directory.

    Raises ConfigurationError if the directory has data of etcd, and OSError if it cannot be listed.
    """
    return RealDisk(str(directory), hidden=files_to_hide(directory))
