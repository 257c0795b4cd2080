"""Reads stored values with the types of another release.

- `reading`: gives a stored value the meaning that it had for the releases that wrote it.
"""
