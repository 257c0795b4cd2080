"""`SqliteMachine`: a state machine whose data is in SQLite (docs/guide/sqlite.md)."""

from .database import Cursor, Database
from .machine import SqliteMachine

__all__ = ["Cursor", "Database", "SqliteMachine"]
