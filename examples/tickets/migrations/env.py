"""Runs all missing revisions in one transaction, so that they take effect once, and completely or not at all."""

from alembic import context
from models import Base, engine

with engine.begin() as connection:
    connection.exec_driver_sql("PRAGMA totora_migration = ON")
    try:
        connection.exec_driver_sql("BEGIN IMMEDIATE")
    finally:
        # This transaction keeps its mark, but later users of the pool must not get it.
        connection.exec_driver_sql("PRAGMA totora_migration = OFF")
    context.configure(connection, target_metadata=Base.metadata, render_as_batch=True)
    context.run_migrations()
