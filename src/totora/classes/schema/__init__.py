"""Reads stored values with the types of another release."""
