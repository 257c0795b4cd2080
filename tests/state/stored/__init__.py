"""State machines that keep their data on disk."""
