"""Each operation of peewee and sqlite-utils on the schema ends as on a file, or is refused before it changes anything."""

import re
import sqlite3
from contextlib import closing, nullcontext

import peewee
import pytest
import sqlite_utils
from playhouse.migrate import SqliteMigrator

from totora.sim import Cluster
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE TABLE owners (id INTEGER PRIMARY KEY, name TEXT);
    CREATE TABLE dogs (
        id INTEGER PRIMARY KEY, name TEXT NOT NULL, age INTEGER DEFAULT 1, breed TEXT, toy TEXT, walker INTEGER,
        owner INTEGER REFERENCES owners (id)
    );
    CREATE TABLE visits (dog INTEGER REFERENCES dogs (id), note TEXT);
    CREATE INDEX by_name ON dogs (name);
    CREATE VIEW names AS SELECT name FROM dogs;
    CREATE TRIGGER greet AFTER INSERT ON dogs BEGIN INSERT INTO visits VALUES (new.id, 'first'); END;
    INSERT INTO owners VALUES (1, 'Ann'), (2, 'Bob');
    INSERT INTO dogs VALUES (1, 'Rex', 3, 'pug', NULL, 2, 1), (5, 'Fay', 4, 'pug', 'ball', 1, 2);
"""


class Owners(peewee.Model):
    pass


def key():
    return peewee.ForeignKeyField(Owners, Owners.id, null=True)


OF_PEEWEE = {
    "add_column": lambda m: m.add_column("dogs", "size", peewee.IntegerField(null=True)),
    "add_column not null": lambda m: m.add_column("dogs", "size", peewee.IntegerField(default=2)),
    "add_column with a key": lambda m: m.add_column("dogs", "vet", key()),
    "add_column_default": lambda m: m.add_column_default("dogs", "toy", "bone"),
    "add_constraint": lambda m: m.add_constraint("dogs", "born", peewee.Check("age > 0")),
    "add_foreign_key_constraint": lambda m: m.add_foreign_key_constraint("dogs", "walker", key()),
    "add_index": lambda m: m.add_index("dogs", ["age"], unique=True),
    "add_not_null": lambda m: m.add_not_null("dogs", "age"),
    "add_not_null violated": lambda m: m.add_not_null("dogs", "toy"),
    "add_unique": lambda m: m.add_unique("dogs", "name"),
    "alter_column_type": lambda m: m.alter_column_type("dogs", "age", peewee.TextField()),
    "apply_default": lambda m: m.apply_default("dogs", "toy", peewee.TextField(default="bone")),
    "drop_column": lambda m: m.drop_column("dogs", "toy"),
    "drop_column legacy": lambda m: m.drop_column("dogs", "toy", legacy=True),
    "drop_column_default": lambda m: m.drop_column_default("dogs", "age"),
    "drop_constraint": lambda m: m.drop_constraint("dogs", "born"),
    "drop_foreign_key_constraint": lambda m: m.drop_foreign_key_constraint("dogs", "owner"),
    "drop_index": lambda m: m.drop_index("dogs", "by_name"),
    "drop_not_null": lambda m: m.drop_not_null("dogs", "name"),
    "drop_table": lambda m: m.drop_table("visits"),
    "rename_column": lambda m: m.rename_column("dogs", "name", "title"),
    "rename_column legacy": lambda m: m.rename_column("dogs", "age", "years", legacy=True),
    "rename_table": lambda m: m.rename_table("dogs", "pets"),
}
REBUILDS = {
    "add_column with a key": lambda db: db["dogs"].add_column("vet", fk="owners"),
    "add_foreign_key": lambda db: db["dogs"].add_foreign_key("walker", "owners", "id"),
    "add_foreign_keys": lambda db: db.add_foreign_keys([("dogs", "walker", "owners", "id")]),
    "create with transform": lambda db: db["owners"].create({"id": int, "age": int}, pk="id", transform=True),
    "convert multi and drop": lambda db: db["dogs"].convert(
        "breed", lambda x: {"a": x}, multi=True, drop=True
    ),
    "extract": lambda db: db["dogs"].extract("breed"),
    "transform columns": lambda db: db["dogs"].transform(rename={"age": "years"}, drop=["toy"]),
    "transform constraints": lambda db: db["dogs"].transform(not_null={"age"}, defaults={"toy": "bone"}),
    "transform keys": lambda db: db["visits"].transform(pk="dog", drop_foreign_keys=["dog"]),
    "transform types": lambda db: db["dogs"].transform(types={"age": str}, column_order=["age"], strict=True),
    "transform and keep": lambda db: db["dogs"].transform(keep_table="former"),
    "transform violated": lambda db: db["dogs"].transform(not_null={"toy"}),
}
"""With foreign keys on, these need `defer_foreign_keys` if they run within a transaction."""
REFUSED = {
    "convert": lambda db: db["dogs"].convert("name", str.swapcase),
    "convert output": lambda db: db["dogs"].convert("name", str.swapcase, output="loud"),
    "enable_fts": lambda db: db["dogs"].enable_fts(["name"], create_triggers=True),
    "enable_fts 4": lambda db: db["dogs"].enable_fts(["name"], fts_version="FTS4", replace=True),
}
OF_SQLITE_UTILS = {
    **REBUILDS,
    **REFUSED,
    "add_column": lambda db: db["dogs"].add_column("size", int, not_null_default=2),
    "add_missing_columns": lambda db: db["dogs"].add_missing_columns([{"size": 1.5}]),
    "convert multi": lambda db: db["dogs"].convert("name", lambda name: {"size": len(name)}, multi=True),
    "create": lambda db: db["cats"].create({"id": int, "owner": int}, foreign_keys=[("owner", "owners")]),
    "create with replace": lambda db: db["visits"].create({"day": str}, replace=True),
    "create_index": lambda db: db["dogs"].create_index(["age"], unique=True, analyze=True),
    "create_view": lambda db: db.create_view("names", "SELECT name FROM owners", replace=True),
    "disable_fts": lambda db: db["dogs"].disable_fts(),
    "drop": lambda db: db["visits"].drop(),
    "drop view": lambda db: db["names"].drop(),
    "drop_index": lambda db: db["dogs"].drop_index("by_name"),
    "duplicate": lambda db: db["dogs"].duplicate("copies"),
    "enable_counts": lambda db: (db["owners"].enable_counts(), db["owners"].insert({"id": 1}, replace=True)),
    "enable_counts of all": lambda db: db.enable_counts(),
    "index_foreign_keys": lambda db: db.index_foreign_keys(),
    "insert with alter": lambda db: db["dogs"].insert({"name": "Max", "size": 2}, alter=True),
    "lookup": lambda db: db["breeds"].lookup({"name": "pug"}),
    "m2m": lambda db: db["dogs"].update(1).m2m("tags", lookup={"tag": "calm"}),
    "rename_table": lambda db: db.rename_table("dogs", "pets"),
    "upsert with alter": lambda db: db["owners"].upsert({"id": 1, "age": 30}, pk="id", alter=True),
}
OUTPUT_COLUMNS = {"convert output": "loud", "convert multi and drop": "a"}
"""`convert` commits the column for its output before anything that totora could refuse."""


def use_peewee(connection, name, is_atomic):
    connection.isolation_level = None
    migrator = SqliteMigrator(peewee.SqliteDatabase("unused", factory=lambda *_, **__: connection))
    with migrator.migration_context() if is_atomic else nullcontext():
        OF_PEEWEE[name](migrator).run()
    return migrator.database.get_tables()


def use_sqlite_utils(connection, name, is_atomic):
    db = sqlite_utils.Database(connection, execute_plugins=False)
    with db.atomic() if is_atomic else nullcontext():
        OF_SQLITE_UTILS[name](db)
    return [each for each in db.table_names() if not each.startswith("sqlite_stat")]  # ANALYZE has no effect.


def contents(db):
    """The definition of everything, and the rows of each table."""
    schema = db.execute("SELECT type, name, sql FROM sqlite_master WHERE name NOT GLOB 'sqlite_*'").fetchall()
    return {
        name: (sql, db.execute(f'SELECT * FROM "{name}"').fetchall() if kind == "table" else None)
        for kind, name, sql in schema
    }


def outcome(db, use, name, is_atomic, has_keys):
    """Returns the result or the error, and the contents afterwards."""
    with closing(db):
        former = db.execute("SELECT type, name FROM sqlite_master WHERE type IN ('table', 'view')")
        drops = "".join(f'DROP {kind} "{each}";' for kind, each in former)
        db.executescript(f"BEGIN; {drops} {SCHEMA} COMMIT; PRAGMA foreign_keys = {has_keys}")
        try:
            result = use(db, name, is_atomic)
        except Exception as error:
            result = re.sub(r"_new_\w+", "", f"{type(error).__name__}: {error}")  # A copy has a random name.
        db.rollback()
        return result, contents(db)


@pytest.mark.parametrize(
    ("use", "name"),
    [*((use_peewee, name) for name in OF_PEEWEE), *((use_sqlite_utils, name) for name in OF_SQLITE_UTILS)],
)
def test_operation_ends_as_on_a_file_or_changes_nothing(use, name, tmp_path):
    with Cluster(1, machine=SqlDatabase) as cluster:
        database = cluster.start().settle().attach(SqlDatabase())
        for is_atomic, has_keys in (False, False), (False, True), (True, True):
            case = use, name, is_atomic, has_keys
            result, after = outcome(database.connect(), *case)
            if "NotSupportedError" not in result:
                plain = sqlite3.connect(tmp_path / "plain.db")
                plain.execute("PRAGMA synchronous = OFF")
                assert (result, after) == outcome(plain, *case), case
                continue
            assert name in REFUSED or (name in REBUILDS and has_keys and "defer_foreign_keys" in result), (
                result
            )
            with closing(sqlite3.connect(":memory:")) as unchanged:
                unchanged.executescript(SCHEMA)
                if name in OUTPUT_COLUMNS and not is_atomic:
                    unchanged.execute(f'ALTER TABLE dogs ADD "{OUTPUT_COLUMNS[name]}" TEXT')
                assert after == contents(unchanged), case
