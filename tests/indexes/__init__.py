"""Declared indexes."""
