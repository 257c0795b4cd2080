"""Checks of targets, and other benchmarks whose figures no page publishes."""
