"""Checks the calls of other releases.

- `admission`: converts or refuses the commands and queries of other releases.
- `puts`: the leader's checks of the values that callers encode for a `Dict`, `Set` or `Queue`.

The *catalog* is the log's list of the program's objects, commands and types. An *agreed* type is the one that the log
records for an attribute.
"""
