"""Containers for large states.

- `backlog`: a dictionary of totora's own objects that is saved like a table, while commands continue.
- `buffer`: `BytesIO`, the only part of `io` for state machines.
- `fifo`: takes the items of a dictionary from its front in constant time.
- `pages`: the limits of a page, for queries that read a collection in parts.
- `rows`: encoded values in the order of their keys, with copies that cost almost nothing.
- `untracking`: takes keys and chunks out of the sight of the garbage collector.
"""
