"""What one call has read and written, until it commits. It knows rows, but no replicated object."""
