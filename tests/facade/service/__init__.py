"""Tests of `Service`."""
