"""Tests of `Node`, `Client`, `Service` and `RaftNode`."""
