"""A small shop with the same tables and calls on totora and on PostgreSQL."""
