"""Tests of transactional and plain classes."""
