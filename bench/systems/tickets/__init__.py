"""A ticket office with the same SQLAlchemy code on totora and on PostgreSQL, and with the same SQL in methods."""
