"""Reads the data of a stopped node, or a backup."""
