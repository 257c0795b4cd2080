"""Snapshots and checksums of replicated objects."""
