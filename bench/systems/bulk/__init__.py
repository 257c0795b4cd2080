"""The bulk jobs of SQLAlchemy, Django and a shell, for `bench.orm_jobs`."""
