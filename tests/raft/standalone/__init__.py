"""The Raft library and its tools work without the packages that are built on it."""
