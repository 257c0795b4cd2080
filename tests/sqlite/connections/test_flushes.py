"""A flush stores the same rows, and gives each object the same key, as with a plain file, but in few statements."""

import sqlite3
import uuid

import pytest
from sqlalchemy import (
    Column,
    Computed,
    Float,
    ForeignKey,
    Integer,
    LargeBinary,
    Text,
    Uuid,
    bindparam,
    create_engine,
    event,
    exc,
    func,
    insert,
    select,
    text,
)
from sqlalchemy.dialects.sqlite import insert as upsert
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, declarative_base, relationship

from support.waiting import HANG_S, run
from totora import Service
from totora.sqlite import SqlDatabase
from totora.sqlite.guards.rowids import LARGEST_ROWID

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:Identity map already had")]

URL = f"sqlite+totora:///tests.sqlite.connections.test_flushes:service?timeout={HANG_S}"
service = Service(machine=SqlDatabase())
Base = declarative_base()


def model(name, base=Base, **members):
    own = {"id": Column(Integer, primary_key=True), "text": Column(Text)} if base is Base else {}
    return type(name, (base,), {"__tablename__": name, **own, **members})


def made_by_server():
    """With such a column, SQLAlchemy needs RETURNING even if it knows the keys."""
    return Column(Integer, server_default=text("(6 * 7)"))


Plain = model("plain")
Quoted = model("order", id=Column("Group Key", Integer, primary_key=True))
Wide = model("wide", **{f"c{number}": Column(Integer) for number in range(400)})
Counted = model("counted", __table_args__={"sqlite_autoincrement": True})
Blob = model("blob", data=Column(LargeBinary))
Echo = model("echo", size=Column(Integer), padded=Column(Text, Computed("printf('%.*c', size, 'x')")))
Ranked = model("ranked", rank=Column(Integer, default=text("(SELECT count(*) FROM ranked)")))
Chained = model("chained", former=Column(Integer, default=func.last_insert_rowid()))
Linked = model("linked", former=Column(Integer, server_default=text("(last_insert_rowid())")))
Defaulted = model("defaulted", answer=made_by_server(), upper=Column(Text, default=func.upper("a")))
Drawn = model("drawn", token=Column(Integer, server_default=text("(random())"), unique=True))
Priced = type(
    "priced",
    (Base,),
    {"__tablename__": "priced", "price": Column(Float), "id": Column(Integer, primary_key=True)},
)
Audit = model("audit", changes=Column(Text))
Empty = model("empty", text=None)
Unique = model("single", text=Column(Text, unique=True))
Replacing = model("replacing", text=Column(Text, unique=True, sqlite_on_conflict_unique="REPLACE"))
Line = model("line", head_id=Column(ForeignKey("head.id")))
Head = model("head", lines=relationship(Line))
Tree = model("tree", parent_id=Column(ForeignKey("tree.id")), children=relationship("tree"))
Pair = model("pair", part=Column(Integer, primary_key=True), answer=made_by_server())
Page = model("page", id=Column(Uuid, primary_key=True, default=uuid.uuid4), answer=made_by_server())
Person = model(
    "person", kind=Column(Text), __mapper_args__={"polymorphic_on": "kind", "polymorphic_identity": "person"}
)
Guest = model("guest", Person, __tablename__=None, __mapper_args__={"polymorphic_identity": "guest"})
Cook = model(
    "cook",
    Person,
    id=Column(ForeignKey("person.id"), primary_key=True),
    dish=Column(Text),
    answer=made_by_server(),
    __mapper_args__={"polymorphic_identity": "cook"},
)


def adding(make, count, *before):
    """Return a case that adds objects after some statements. Its result is their loaded attributes."""

    def case(session):
        for statement in before:
            session.execute(text(statement))
        added = [make(number) for number in range(count)]
        session.add_all(added)
        session.flush()
        return [{name: vars(each).get(name) for name in each.__mapper__.columns.keys()} for each in added]  # noqa: SIM118

    return case


def returning(statement, rows):
    return lambda session: session.execute(statement, rows).all()


def catching(statement):
    def case(session):
        with pytest.raises(exc.IntegrityError):
            session.execute(statement, TEXTS)

    return case


def in_order(statement, column):
    return statement.returning(column, sort_by_parameter_order=True)


def numbered(kind):
    return lambda number: kind(text=str(number))


def trigger(when, body):
    return f"CREATE TRIGGER reacts {when} BEGIN {body}; END"


TEXTS = [{"text": each} for each in "abcabxyz"]
TABLE = Plain.__table__
EMPTYING = trigger("BEFORE INSERT ON plain WHEN new.text = '3'", "DELETE FROM plain")

JOINED = {
    "many rows": adding(numbered(Plain), 1_100),
    "quoted names": adding(numbered(Quoted), 30),
    "400 columns": adding(lambda n: Wide(**{f"c{c}": n + c for c in range(400)}), 110),
    "AUTOINCREMENT": adding(
        numbered(Counted), 50, "INSERT INTO counted VALUES (900, '')", "DELETE FROM counted"
    ),
    "a float in the first column": adding(lambda n: Priced(price=n / 2), 30),
    "a column named changes": adding(lambda n: Audit(changes=str(n)), 30),
    "negative keys": adding(numbered(Plain), 30, "INSERT INTO plain VALUES (-10, '')"),
    "keys up to the largest": adding(
        numbered(Plain), 30, f"INSERT INTO plain VALUES ({LARGEST_ROWID - 31}, '')"
    ),
    "one long text": adding(lambda n: Plain(text="x" * (500_000 if n == 7 else n)), 200),
    "large computed values": adding(lambda n: Echo(size=50_000), 400),
    "server defaults": adding(numbered(Defaulted), 30),
    "a server default with last_insert_rowid()": adding(
        numbered(Linked), 30, "INSERT INTO plain VALUES (77, '')"
    ),
    "parents with children": adding(lambda n: Head(text=str(n), lines=[Line(text="a"), Line(text="b")]), 30),
    "inheritance in one table": adding(numbered(Guest), 30),
    "inheritance with two tables": adding(lambda n: Cook(text=str(n), dish=f"dish {n}"), 30),
    "a constraint that replaces rows": adding(lambda n: Replacing(text=str(n % 4)), 30),
    "a trigger that counts rows": adding(
        numbered(Plain),
        30,
        trigger("AFTER INSERT ON plain", "INSERT INTO head (text) SELECT count(*) FROM plain"),
    ),
    "a trigger that adds rows to its table": adding(
        numbered(Plain), 30, trigger("AFTER INSERT ON plain", "INSERT INTO plain (text) VALUES ('copy')")
    ),
    "a trigger that keeps the newest rows": adding(
        numbered(Plain), 30, trigger("AFTER INSERT ON plain", "DELETE FROM plain WHERE id < new.id - 2")
    ),
}
"""The cases that must need far fewer statements than with a file."""

OTHERS = {
    "given and chosen keys": adding(lambda n: Plain(id=5_000 - n if n % 3 == 0 else None, text=str(n)), 20),
    "falling keys": adding(lambda n: Defaulted(id=50 - n), 20),
    "keys as texts": adding(lambda n: Defaulted(id=str(50 - n)), 5),
    "keys that are None": returning(in_order(insert(TABLE), TABLE.c.id), [{"id": None}] * 3),
    "keys from an expression": returning(
        in_order(insert(TABLE).values(id=100 - bindparam("n")), TABLE.c.id), [{"n": n} for n in range(5)]
    ),
    "composite keys": adding(lambda n: Pair(id=n % 3, part=-n), 20),
    "long texts": adding(lambda n: Plain(text="\U0001f600" * 50_000 + str(n)), 100),
    "large blobs": adding(lambda n: Blob(data=bytes(2_000_000)), 9),
    "a default that reads its table": adding(numbered(Ranked), 5),
    "a default with last_insert_rowid()": adding(numbered(Chained), 5, "INSERT INTO plain VALUES (77, '')"),
    "no values": adding(lambda n: Empty(), 5),
    "a tree": adding(lambda n: Tree(text=str(n), children=[Tree(children=[Tree(), Tree()]), Tree()]), 10),
    "mixed classes": adding(lambda n: (Person, Guest, Cook, Cook)[n % 4](text=str(n)), 20),
    "an upsert in order": returning(
        in_order(upsert(Unique).on_conflict_do_update(["text"], set_={"text": text("text")}), Unique.id),
        TEXTS,
    ),
    "RETURNING in order": returning(in_order(insert(Plain), Plain.text), TEXTS),
    "RETURNING of a subclass": returning(in_order(insert(Cook), Cook.id), TEXTS),
    "ignored rows": returning(in_order(insert(Unique).prefix_with("OR IGNORE"), Unique.text), TEXTS),
    "a caught error": catching(in_order(insert(Unique.__table__), Unique.__table__.c.id)),
    "a caught error of the ORM": catching(in_order(insert(Unique), Unique.id)),
    "a caught error with objects": catching(in_order(insert(Unique), Unique)),
    "RETURNING in any order": returning(insert(Plain).returning(Plain.text), TEXTS),
}
CASES = JOINED | OTHERS


@pytest.fixture(scope="module")
def engines():
    """A plain database and a cluster. No test commits to them."""
    with service.testing():
        both = create_engine("sqlite://"), create_engine(URL)
        for engine in both:
            Base.metadata.create_all(engine)
        yield both
        for engine in both:
            engine.dispose()


def outcome(session, case):
    """Return the result of a case with the rows of all tables, and the number of its INSERTs."""
    statements = []
    session.execute(text("BEGIN IMMEDIATE"))
    event.listen(session.connection(), "before_cursor_execute", lambda *call: statements.append(call[2]))
    result = case(session)
    rows = {name: session.execute(select(table)).all() for name, table in Base.metadata.tables.items()}
    return (result, rows), sum(each.startswith("INSERT") for each in statements)


def outcome_at(engine, case):
    with Session(engine) as session:
        return outcome(session, case)


@pytest.mark.parametrize("name", CASES)
def test_flush_has_the_effect_that_it_has_with_a_file(engines, name):
    (expected, file_count), (found, count) = (outcome_at(engine, CASES[name]) for engine in engines)
    assert found == expected
    assert count <= file_count / (4 if name in JOINED else 1)


@pytest.mark.parametrize(
    "name", ["parents with children", "inheritance with two tables", "server defaults", "a tree"]
)
def test_asynchronous_flush_has_the_effect_that_it_has_with_a_file(engines, name):
    async def flush():
        engine = create_async_engine(URL)
        try:
            async with AsyncSession(engine) as session:
                return await session.run_sync(outcome, CASES[name])
        finally:
            await engine.dispose()

    assert run(flush()) == (outcome_at(engines[0], CASES[name])[0], outcome_at(engines[1], CASES[name])[1])


def test_flush_that_begins_its_transaction_joins_its_rows(engines):
    statements = []
    with Session(engines[1]) as session:
        event.listen(session.connection(), "before_cursor_execute", lambda *call: statements.append(call[2]))
        session.add_all(map(numbered(Plain), range(50)))
        session.flush()
    assert len(statements) == 1


def test_each_object_gets_its_own_random_default(engines):
    (objects, rows), _ = outcome_at(engines[1], adding(numbered(Drawn), 30))
    assert [(each["id"], each["text"], each["token"]) for each in objects] == rows["drawn"]


def test_violated_constraint_fails_the_flush(engines):
    for engine in engines:
        with pytest.raises(exc.IntegrityError, match=r"UNIQUE constraint failed: single\.text"):
            outcome_at(engine, adding(lambda n: Unique(text=str(n % 4)), 6))


def test_flush_that_reaches_the_largest_rowid_is_refused(engines):
    case = adding(numbered(Plain), 5, f"INSERT INTO plain VALUES ({LARGEST_ROWID - 3}, '')")
    with pytest.raises(exc.NotSupportedError, match="at random"):
        outcome_at(engines[1], case)


@pytest.mark.parametrize(
    "before",
    [
        [EMPTYING],
        [
            "DROP TABLE plain",
            "CREATE TABLE plain (id INT PRIMARY KEY DEFAULT (-last_insert_rowid()), text)",
            "INSERT INTO head VALUES (-5, 0)",
        ],
    ],
)
def test_keys_that_do_not_rise_are_refused_with_a_remedy(engines, before):
    case = adding(numbered(Plain), 5, *before)
    with pytest.raises(exc.NotSupportedError, match="insertmanyvalues_page_size=1"):
        outcome_at(engines[1], case)
    engine = create_engine(URL, insertmanyvalues_page_size=1)
    try:
        assert outcome_at(engine, case) == outcome_at(engines[0], case)
    finally:
        engine.dispose()


def test_rows_before_a_failing_one_stay_in_autocommit_mode(engines):
    for engine in engines:
        with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
            with pytest.raises(exc.IntegrityError):
                connection.execute(in_order(insert(Unique), Unique.id), TEXTS)
            kept = connection.scalars(text("DELETE FROM single RETURNING text")).all()
            assert sorted(kept) == ["a", "b", "c"]


def test_rows_that_sqlalchemy_joins_beyond_a_message_name_its_option(engines):
    case = adding(lambda n: Page(text="x" * 200_000), 100)
    with pytest.raises(exc.DataError, match="a lower insertmanyvalues_page_size") as caught:
        outcome_at(engines[1], case)
    assert type(caught.value.orig) is sqlite3.DataError
    engine = create_engine(URL, insertmanyvalues_page_size=50)
    try:
        assert outcome_at(engine, case)[1] == 2
    finally:
        engine.dispose()
