"""Measures the application."""
