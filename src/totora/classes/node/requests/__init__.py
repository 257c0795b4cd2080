"""Checks the calls of other releases.

- `admission`: converts or refuses the commands and queries of other releases.
- `puts`: the leader's checks of the values that callers encode for a `Dict`, `Set` or `Queue`.
"""
