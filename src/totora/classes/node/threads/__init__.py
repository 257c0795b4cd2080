"""Gives threads to code of the user."""
