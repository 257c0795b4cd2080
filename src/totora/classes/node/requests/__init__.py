"""Checks the calls of other releases."""
