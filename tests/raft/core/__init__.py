"""Tests of the core without a runtime: single calls of `Raft.step`, and clusters of cores."""
