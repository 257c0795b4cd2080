"""A program whose readers hold the write lock because of a setting is told so, once."""

from contextlib import closing

import pytest
from sqlalchemy import NullPool, create_engine, event, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from support.waiting import run
from totora.sqlite.connections.client import states
from totora.sqlite.default import connect, service

pytestmark = pytest.mark.slow

URL, READ, WRITE = "sqlite+totora://", "SELECT count(*) FROM visits", "INSERT INTO visits VALUES (1)"


@pytest.fixture
def warnings(caplog):
    """Provide a database, and a function that returns the warnings so far."""
    states._warn_once_of_readers.cache_clear()
    with service.testing():
        with closing(connect()) as db:
            db.execute("CREATE TABLE visits (at)")
        yield lambda: [each for each in caplog.records if getattr(each, "event", "") == "reader_held_lock"]


def listen(engine, begin):
    event.listen(engine, "connect", lambda connection, _: setattr(connection, "isolation_level", None))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql(begin))


def run_sessions(statements, begin=None, **options):
    engine = create_engine(URL, connect_args=options, poolclass=NullPool)
    if begin:
        listen(engine, begin)
    for _ in range(3):
        with Session(engine) as session, session.begin():
            for each in statements:
                session.execute(text(each))


@pytest.mark.parametrize("options", [{"begin": "BEGIN"}, {"autocommit": False}], ids=str)
def test_sessions_that_only_read_get_one_warning_with_the_remedy(options, warnings):
    run_sessions([READ], **options)
    (warning,) = warnings()
    assert warning.levelname == "WARNING"
    remedy = "autocommit=False", "listener", "isolation_level = None", "BEGIN IMMEDIATE"
    assert all(words in warning.getMessage() for words in remedy)


@pytest.mark.parametrize(("options", "kept_rows"), [({}, 0), ({"isolation_level": None}, 1)], ids=str)
def test_rollback_works_only_after_the_whole_remedy(options, kept_rows, warnings):
    with Session(create_engine(URL, connect_args=options, poolclass=NullPool)) as session:
        session.execute(text(WRITE))
        session.rollback()
        assert session.scalar(text(READ)) == kept_rows
    assert warnings() == []


@pytest.mark.parametrize(("begin", "kept_rows"), [(["BEGIN IMMEDIATE"], 0), ([], 1)], ids=str)
def test_savepoint_is_undone_only_after_begin_immediate(begin, kept_rows, warnings):
    with create_engine(URL, poolclass=NullPool).connect() as connection:
        connection.begin()
        for statement in begin:
            connection.exec_driver_sql(statement)
        with Session(connection, join_transaction_mode="create_savepoint") as session:
            session.execute(text(WRITE))
            session.commit()
        connection.rollback()
        assert connection.scalar(text(READ)) == kept_rows
    assert warnings() == []


def test_asynchronous_session_gets_the_warning(warnings):
    async def read():
        engine = create_async_engine(URL, poolclass=NullPool)
        listen(engine.sync_engine, "BEGIN")
        async with AsyncSession(engine) as session:
            await session.execute(text(READ))

    run(read())
    assert len(warnings()) == 1


@pytest.mark.parametrize("end", ["commit", "rollback", "close"])
def test_plain_connection_gets_the_warning(end, warnings):
    with closing(connect(autocommit=False)) as db:
        db.execute(READ)
        getattr(db, end)()
        assert len(warnings()) == 1


@pytest.mark.parametrize(
    ("statements", "begin"),
    [
        ([READ], None),
        ([READ], "BEGIN IMMEDIATE"),
        ([READ, WRITE], "BEGIN"),
        (["UPDATE visits SET at = 2 WHERE 0"], "BEGIN"),
        (["BEGIN", READ], None),  # Django's `atomic` does this.
        (["BEGIN IMMEDIATE", READ], None),
        (["SAVEPOINT a", READ], None),
    ],
    ids=str,
)
def test_lock_that_is_needed_or_requested_gets_no_warning(statements, begin, warnings):
    run_sessions(statements, begin)
    assert warnings() == []
