"""Profiles and long checks that are run on demand. The documentation quotes none of their figures."""
