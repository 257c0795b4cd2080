"""The Django backend and its nodes."""
