"""What a transaction has read and written of each attribute, before it commits."""
