"""Recognizes the database of a node, from which a cluster can start if the log is lost."""

import sqlite3
from pathlib import Path

from ...errors import ConfigurationError
from ...raft.storage.audit import AUDIT, AuditFile
from ...raft.system.disk import RealDisk
from ...raft.system.machine_directory import MACHINE_DIRECTORY
from ..disk.changes import is_marked_as_wrong
from ..disk.files import FILE_NAME
from ..schema.own_tables import OwnTables, Position
from ..schema.scripts import Scripts


def position_of_node(source: sqlite3.Connection) -> Position | None:
    """Return how far a node has written this database, or None if it is not that of a node."""
    # The name of the table alone proves nothing, because a user may have chosen it too.
    sql = "SELECT 1 FROM temp.pragma_table_info('totora_state') WHERE name = 'scripts_checksum'"
    return OwnTables(source).position() if source.execute(sql).fetchall() else None


def audited_directories(file: Path) -> list[Path]:
    """Return the data directories above this file that can record a quarantine. With links, it can have two."""
    directories = file.absolute().parent.parent, file.resolve().parent.parent
    return [data for data in directories if (data / AUDIT).is_file()]


def refusal_of_node_file(file: Path, position: Position, scripts: Scripts) -> str | None:
    """Return why no cluster may start from this file of a node, or None."""
    # A link to the folder is not resolved, because on another disk the folder may have another name.
    path = file.resolve() if file.is_symlink() else file.absolute()
    # SQLite removes the WAL's index before the WAL, so an index alone shows that the WAL is lost.
    lacks_wal = Path(f"{path}-shm").exists() and not Path(f"{path}-wal").exists()
    if path.parts[-2:] != (MACHINE_DIRECTORY, FILE_NAME) or lacks_wal:
        return (
            "this database of a node may lack its WAL, or may have been set aside: "
            f"give {MACHINE_DIRECTORY}/{FILE_NAME} in a copy of the node's whole data directory"
        )
    try:
        is_quarantined = any(
            AuditFile(RealDisk(str(data))).stored.quarantine for data in audited_directories(file)
        )
    except ConfigurationError:  # Its own advice needs a node that can start.
        return f"the damaged file {AUDIT} may have marked this database as wrong: use another, or delete that file"
    if is_marked_as_wrong(path) or is_quarantined:
        return "its node has marked this database as wrong: use that of another node, or a backup"
    # `DatabaseFile.settle` may have removed the WAL already.
    if Path(f"{path}.complete").exists():
        return "its node has ended while replacing this database: use that of another node, or a backup"
    if not scripts.have_built(position):
        return "other `tables` or `migrations` have built this database: name its service with --objects"
    return None
