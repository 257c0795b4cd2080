"""Stored values as JSON."""
