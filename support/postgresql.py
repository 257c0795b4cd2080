"""Finds and runs the programs of PostgreSQL."""

import os
import shutil
from pathlib import Path
from typing import Final

__all__ = ["NOT_AS_ROOT", "postgresql_folder"]

NOT_AS_ROOT: Final = (
    ("unshare", "--user", "--map-user=65534", "--map-group=65534", "--") if os.geteuid() == 0 else ()
)
"""Runs a command of root as the user nobody, to whom the files of root belong. PostgreSQL refuses to run as root."""


def postgresql_folder() -> Path | None:
    """Return the directory with the programs of the newest PostgreSQL. None: it is not installed."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"), key=lambda path: int(path.parts[-3]))
    program = found[-1] if found else shutil.which("postgres")
    return Path(program).resolve().parent if program else None
