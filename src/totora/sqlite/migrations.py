"""Runs the scripts that create and change the tables."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from ..errors import ConfigurationError
from .commands import CommandConnection
from .database import Database
from .own_tables import OwnTables, Position
from .scripts import Scripts


def run_script(commands: CommandConnection, name: str, script: str) -> None:
    """Run it within the open transaction, in which foreign keys are off. Raises ConfigurationError and LocalFailure."""
    database = Database()

    def execute_and_check() -> None:
        database.executescript(script)
        orphan = database.execute('SELECT "table", parent FROM pragma_foreign_key_check').fetchone()
        if orphan is not None:
            raise sqlite3.IntegrityError(
                f"a row of {orphan[0]} refers to a row that {orphan[1]} does not have"
            )

    try:
        database._call(commands, execute_and_check)
    except sqlite3.Error as error:
        raise ConfigurationError(f"{name} has failed, and was undone: {error}") from error


def try_without_rows(scripts: Scripts) -> None:
    """Run all scripts on an empty database, as a new cluster would. Raises the errors of `run_script`.

    A migration that fails in the log stops all nodes. Here it only keeps the first node of an upgrade from starting.
    The node's own rows would not do: they may be old, and a refused node could never get newer ones.
    """
    connection = sqlite3.connect(":memory:", isolation_level=None)
    with closing(connection), closing(CommandConnection(connection, Path(":memory:"))) as commands:
        connection.execute("PRAGMA foreign_keys = OFF")
        connection.execute("BEGIN")
        OwnTables(connection).create(Position(), owner=None)
        for version, script in scripts.between(0, scripts.latest_version):
            run_script(commands, f"on an empty database, {scripts.name_of(version)}", script)
