"""Connections like those of `sqlite3`."""
