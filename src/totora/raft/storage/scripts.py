"""The checksums of the scripts that have built the tables of a `SqliteMachine`, in the file `SCRIPTS`.

The database has them too, but an operator may remove it. The commands of the log could then have other effects on other
tables. The file has the format of `IDENTITY`, and is written once the node has joined its cluster.
So a first start with the wrong release does not lock out the right one.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from ...errors import ConfigurationError
from ...ports import Disk
from .identity import NEED_BYTES, read_checked, write_checked
from .segment import named

SCRIPTS: Final = "SCRIPTS"


class _Record(msgspec.Struct, frozen=True):
    """The content of the file `SCRIPTS`: the checksum of the script of each version up to `version` that has one."""

    version: int = 0
    checksums: dict[int, str] = {}


class ScriptsFile:
    """Checks and updates the file `SCRIPTS` of one directory. Calls block.

    checksums: the checksums of this program's scripts, by version.

    Raises ConfigurationError if other scripts have built the tables, and StorageError if the disk fails.
    """

    def __init__(self, disk: Disk, checksums: Mapping[int, str]) -> None:
        self._disk = disk
        self._checksums = checksums
        stored = self._read()
        if checksums.items() < stored.checksums.items():
            raise ConfigurationError(
                f"the tables of {disk.path} have version {stored.version}, but this program lacks "
                f"migrations[{min(stored.checksums.keys() - checksums.keys())}]: run the release that has it"
            )
        if stored != self._record_of(stored.version):
            raise ConfigurationError(
                f"the tables of {disk.path} have version {stored.version}, and were built by other `tables` or "
                "`migrations` than those of this program: keep the scripts of earlier releases as they were, and put a "
                f"change into migrations[{stored.version + 1}]. With --dev, you can instead delete that directory, and "
                f"start with empty tables. If only one member of a real cluster has run wrong scripts, remove {SCRIPTS} "
                "and machine/ from its directory, or replace the member if it has a snapshot"
            )
        self._version = stored.version

    def _read(self) -> _Record:
        disk = self._disk
        with named(disk, SCRIPTS):
            line = read_checked(disk, SCRIPTS) if SCRIPTS in disk.list() else b"{}"
        if line is None:
            raise ConfigurationError(
                f"{disk.path}/{SCRIPTS} is damaged: delete that file, and start the release that ran last"
            )
        return msgspec.json.decode(line, type=_Record)

    def _record_of(self, version: int) -> _Record:
        return _Record(version, {each: text for each, text in self._checksums.items() if each <= version})

    def record(self, version: int) -> None:
        """Store durably that the SQL scripts up to this version have run. Raises StorageError if the write fails."""
        # Rebuilding the tables runs the earlier scripts again, which must not lower the stored version.
        if version <= self._version:
            return
        with named(self._disk, SCRIPTS, need_bytes=NEED_BYTES):
            write_checked(self._disk, SCRIPTS, msgspec.json.encode(self._record_of(version)))
        self._version = version
