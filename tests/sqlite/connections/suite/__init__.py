"""What a process needs to run the tests that SQLAlchemy has for dialects."""
