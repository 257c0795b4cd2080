"""Saves and restores the state of a node, compares it with the other replicas, and repairs it."""
