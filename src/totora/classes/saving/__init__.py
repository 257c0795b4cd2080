"""Saves and restores a whole program. It alone combines `snapshots` with `plain`."""
