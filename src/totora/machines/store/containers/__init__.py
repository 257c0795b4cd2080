"""Containers for large states."""
