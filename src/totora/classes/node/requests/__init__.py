"""Checks the calls of other releases.

- `admission`: a call of another release is converted, sent to a node that understands it, or refused.
- `puts`: the leader's checks of the values that callers encode for a `Dict`, `Set` or `Queue`.
- `releases`: which calls the other members understand, and when one of them should lead.
"""
