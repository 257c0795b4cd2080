"""Tests of the project as a whole: its package, public names, types and vocabulary."""
