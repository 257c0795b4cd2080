"""Tests of classes as the callers of a service see them."""
