"""Traces and client histories of any Raft implementation: their formats, and their checkers."""
