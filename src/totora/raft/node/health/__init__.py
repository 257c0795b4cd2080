"""Measures a running node, and moves the leadership away from one that is slow."""
