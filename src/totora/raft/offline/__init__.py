"""Reads the data of a stopped node, or a backup.

- `past`: the saved states and the log in a backup or a data directory.
- `points`: turns an index or a time into a point of the history that a data directory or a backup has.
- `upgrade_check`: tries a new release of a program on a copy of its data.
"""
