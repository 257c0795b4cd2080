"""Traces and client histories of any Raft implementation: their formats, and their checkers.

- `check`: checks a trace of any Raft implementation against the specification.
- `history`: histories of client operations, and the check that they are linearizable.
- `records`: the format of traces.
- `spec`: an executable specification of Raft.
- `text`: describes the records of a trace as text, one line for each.
"""
