"""Reads and creates the data of objects without a node."""
