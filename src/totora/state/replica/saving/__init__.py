"""Writes checkpoints and the state for backups, and reaches a checkpoint again after a start.

- `backup_state`: provides the state that a backup has beside its snapshot and its log.
- `checkpoints`: saves the state often, so that a later program does not execute the commands of this one.
- `own_snapshot`: begins a snapshot that a node needs after a change of Python or SQLite.
- `replay`: reaches the state of a checkpoint by executing the log, because the file may not contain all data.
"""
