"""Transactional objects."""
