"""A block that ends normally has committed, and it keeps its lock while the others can wait. See `blocks`."""

from contextlib import contextmanager

import pytest
from sqlalchemy import StaticPool, create_engine, event, exc, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from tests.machinery.sizes import sized
from tests.sqlite.connections.blocks import Sqlite3, compare_all
from totora.sqlite.connections.client.connection import Connection

pytestmark = pytest.mark.slow


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"
    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str]


class Core:
    errors = (exc.SQLAlchemyError,)
    actions = ()

    def __init__(self, connection):
        url = "sqlite+totora://" if isinstance(connection, Connection) else "sqlite://"
        self.engine = create_engine(url, creator=lambda: connection, poolclass=StaticPool)
        event.listen(self.engine, "commit", lambda _: self.commits.append(True))

    def connect(self):
        return self.engine.connect()

    @contextmanager
    def outer(self, is_immediate, on_commit):
        self.commits = []  # Also with a file, a session ends without one after a caught violation.
        with self.connect() as self.db, self.db.begin():
            self.db.execute(text("BEGIN IMMEDIATE" if is_immediate else "BEGIN"))
            yield
        if self.commits:
            on_commit()

    def inner(self, variant):
        return self.db.begin_nested()

    def insert(self, text):
        self.db.execute(Note.__table__.insert().values(text=text))

    def count(self):
        return self.db.scalar(text("SELECT count(*) FROM notes"))


class Orm(Core):
    def connect(self):
        return Session(self.engine)

    def insert(self, text):
        self.db.add(Note(text=text))
        self.db.flush()


@pytest.mark.parametrize("kind", [Sqlite3, Core, Orm])
def test_random_blocks_have_the_effect_that_they_have_on_a_file(kind):
    compare_all(kind, range(sized(small=4, large=12)))
