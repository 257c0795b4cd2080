"""Runs the code that the manual and the docstrings show."""
