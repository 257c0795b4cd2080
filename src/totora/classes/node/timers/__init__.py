"""Runs timers at the leader."""
