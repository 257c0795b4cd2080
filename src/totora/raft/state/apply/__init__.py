"""Executes committed entries and queries on the state machine."""
