"""Tests of the ready-made objects."""
