"""Tests that a record with code of its own arrives as it was sent, or is refused, wherever totora decodes it."""
