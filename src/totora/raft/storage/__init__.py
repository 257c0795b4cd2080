"""Stores the log, the hard state and snapshots. Files are accessed only through the `Disk` port."""
