"""A ticket office: with SQLAlchemy, with the same SQL in methods, and as a site of Django."""
