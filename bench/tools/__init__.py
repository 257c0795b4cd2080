"""Profiles and long checks that are run on demand."""
