"""Inspects the user's program: its fingerprint, what its snapshots may miss, and its mistakes in tests."""
