"""Transactional and plain classes."""
