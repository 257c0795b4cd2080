"""Keeps the state machine of a node in step with its log."""
