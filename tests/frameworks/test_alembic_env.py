"""The guide's `env.py` keeps the rows and migrates the intended database, however a project is configured."""

import shutil
import sys
from pathlib import Path

import pytest

from tests.frameworks.moving import shell
from tests.machinery.pages import ROOT

pytestmark = pytest.mark.slow

START = """
import io, os
os.environ["DATABASE_URL"] = {url!r}
from alembic.command import upgrade
from alembic.config import Config
from alembic.util import CommandError
from pytest import raises
from sqlalchemy import Engine, NullPool, create_engine, event, inspect
from sqlalchemy.ext.asyncio import create_async_engine
from totora.sqlite.default import service
import models
config, database = Config("alembic.ini", output_buffer=io.StringIO()), create_engine({url!r}, poolclass=NullPool)
def has_tables(bind):
    return "events" in inspect(bind).get_table_names()
def turn_keys_on(connection, _):
    connection.execute("PRAGMA foreign_keys = ON")
with service.testing():
"""
REBUILD = """
from alembic import op
revision, down_revision = "rebuild", "first"
def upgrade():
    with op.batch_alter_table("events") as batch:
        batch.alter_column("name", nullable=True)
"""
KEEPS_ROWS = """
    upgrade(config, "first")
    with database.begin() as db:
        db.exec_driver_sql("INSERT INTO events VALUES (1, 'Tosca', 9)")
        db.exec_driver_sql("INSERT INTO bookings VALUES (1, 1, 'Ann')")
    upgrade(config, "head")
    with database.begin() as db:
        assert db.exec_driver_sql("SELECT * FROM alembic_version, bookings").all() == [("rebuild", 1, 1, "Ann")]
"""
PROJECTS = {
    "foreign keys of the engine": '    event.listen(models.engine, "connect", turn_keys_on)' + KEEPS_ROWS,
    "listeners of all engines": """
    event.listen(Engine, "connect", turn_keys_on)
    event.listen(Engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))"""
    + KEEPS_ROWS,
    "asynchronous engine": """
    if database.driver == "totora":
        models.engine = create_async_engine(database.url)
    else:  # Only the URL is used, so aiosqlite need not be installed.
        models.engine.url = database.url.set(drivername="sqlite+aiosqlite")"""
    + KEEPS_ROWS,
    "URL of the template": '    config.set_main_option("sqlalchemy.url", "driver://user@localhost/db")'
    + KEEPS_ROWS,
    "URL of the application": '    config.set_main_option("sqlalchemy.url", str(database.url))' + KEEPS_ROWS,
    "URL of a test": """
    config.set_main_option("sqlalchemy.url", "sqlite:///test.db")
    with raises(CommandError, match="pass a connection"):
        upgrade(config, "head")
    assert not has_tables(database)
""",
    "connection of a test": """
    with create_engine("sqlite://").begin() as connection:
        config.attributes["connection"] = connection
        upgrade(config, "head")
        assert has_tables(connection) and not has_tables(database)
""",
    "connection without a transaction": """
    with database.connect() as connection:
        config.attributes["connection"] = connection
        upgrade(config, "head")
    with database.connect() as connection:
        assert connection.exec_driver_sql("SELECT * FROM alembic_version").all() == [("rebuild",)]
""",
    "connection with foreign keys": """
    event.listen(database, "connect", turn_keys_on)
    with database.begin() as connection:
        config.attributes["connection"] = connection
        with raises(CommandError, match="PRAGMA foreign_keys = OFF"):
            upgrade(config, "head")
        assert not has_tables(connection)
        connection.exec_driver_sql("PRAGMA foreign_keys = OFF")
        upgrade(config, "head")
    assert has_tables(database)
""",
    "offline": """
    upgrade(config, "first", sql=True)
    assert "CREATE TABLE events" in config.output_buffer.getvalue() and not has_tables(database)
""",
}
ON_A_FILE_TOO = "listeners of all engines", "asynchronous engine"


@pytest.mark.parametrize(
    ("project", "url"),
    [
        *((each, "sqlite+totora://") for each in PROJECTS),
        *((each, "sqlite:///app.db") for each in ON_A_FILE_TOO),
    ],
)
def test_env_suits_the_project(project, url, tmp_path):
    folder = Path(shutil.copytree(ROOT / "examples/tickets", tmp_path / "tickets"))
    (folder / "migrations/versions/rebuild.py").write_text(REBUILD)
    shell([sys.executable, "-c", START.format(url=url) + PROJECTS[project]], folder)
