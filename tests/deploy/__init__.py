"""Tests of the files in `deploy/`, and of the procedures that use them."""
