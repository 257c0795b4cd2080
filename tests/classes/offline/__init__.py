"""Tests of calls, exports and imports with JSON."""
