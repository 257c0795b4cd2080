"""Saves and restores a whole program. It alone combines `snapshots` with `plain`.

- `comparison`: compares a state that a replay has produced with the parts of a checkpoint.
- `footer`: the last part of a snapshot of objects: the checksums of the state, and the program that wrote it.
- `logged`: the parts of a snapshot that belong to a database with a catalog.
- `restoring`: puts the parts of a snapshot into replicated objects.
- `reuse`: reuse of replicated objects.
- `saving`: the snapshots of a whole program.

A *part* is one byte string of a snapshot. The *catalog* is the log's list of the program's objects, commands and types.
An *agreed* type is the one that the log records for an attribute.
"""
