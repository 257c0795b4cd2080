"""Encodes and checks single values of the user's types."""
