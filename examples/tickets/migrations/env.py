"""Runs all missing revisions in one transaction, so that they take effect once, and completely or not at all."""

from alembic import context
from models import Base, engine
from sqlalchemy.exc import OperationalError


def migrate() -> None:
    with engine.begin() as connection:
        # Another process may be migrating, so wait ten minutes for the write lock.
        usual_ms = connection.exec_driver_sql("PRAGMA busy_timeout").scalar()
        connection.exec_driver_sql("PRAGMA busy_timeout = 600000")
        connection.exec_driver_sql("PRAGMA totora_migration = ON")
        try:
            connection.exec_driver_sql("BEGIN IMMEDIATE")
        finally:
            # This transaction keeps its mark. Later users of the pool must not get it.
            connection.exec_driver_sql("PRAGMA totora_migration = OFF")
            connection.exec_driver_sql(f"PRAGMA busy_timeout = {usual_ms}")
        context.configure(connection, target_metadata=Base.metadata, render_as_batch=True)
        context.run_migrations()


try:
    migrate()
except OperationalError as error:
    if not str(error.orig).startswith("database is locked"):
        raise
    migrate()  # The first try has had no effect. Another process may have overtaken it.
