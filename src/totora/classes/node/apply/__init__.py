"""Applies the log to objects."""
