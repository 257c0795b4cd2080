"""Replaces a wrong state with that of another member, and keeps the former one.

- `repair`: owns all repairs of a node.
- `replaced`: the files with the states that repairs have replaced.
- `verdict`: which replica is right if they differ, and whose state may replace another one.
"""
