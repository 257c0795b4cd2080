"""The Raft algorithm as in the paper: deterministic, without I/O, clocks or global random numbers.

The core receives events with their time, and returns effects as values. Start with `raft.py`.
"""
