"""Detects state machines that depend on clocks, random numbers or the order of sets."""
