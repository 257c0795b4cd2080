"""Each copy of a database keeps the values of stored generated columns, also if this SQLite would compute others."""

from contextlib import closing

import pytest

from tests.sqlite.existing import execute, export, machine_of, restore, schema_of, select
from tests.sqlite.machines import run_all, without_stored_values
from totora.sqlite.saving import reading

DEFINITIONS = {
    "short form": "(net, gross AS (net * 2) STORED)",
    "long form": "(net REAL, gross REAL GENERATED ALWAYS AS (round(net * 2, 2)) STORED NOT NULL UNIQUE)",
    "named constraint": "(net, gross TEXT CONSTRAINT c Generated Always As(net * 2)Stored COLLATE NOCASE)",
    "comments": "(net /* AS (1) STORED */, gross AS /* ) */ (net * 2 -- (\n) /* , */ STORED)",
    "keywords in quotes": "(net CHECK (net != ') STORED'), \"AS (\" AS ('AS (') STORED, gross AS (net * 2) STORED)",
    "keywords as names": "(net, stored, generated always AS (1) STORED, gross AS (CAST(net * 2 AS INT)) STORED)",
    "among virtual columns": "(a AS (gross + 1), gross AS (net * 2) STORED, b AS (a) VIRTUAL, net, c AS (b) STORED)",
    "without rowid": "(gross INT AS (net * 2) STORED, net INT PRIMARY KEY) STRICT, WITHOUT ROWID",
    "invalid text": "(net, gross AS (CAST(x'ff' AS TEXT) || (net * 2)) STORED)",
}
FILL = "INSERT INTO lines (net) VALUES (1), (2), (3)"
READ = "SELECT net, typeof(gross), hex(gross) FROM lines INDEXED BY by_gross WHERE gross IS NOT NULL ORDER BY net"

# After this, the rows look as if another SQLite had computed them.
REDEFINE = "PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, '* 2', '* 3');"


def tables_with(definition):
    return f"CREATE TABLE lines {definition}; CREATE INDEX by_gross ON lines (gross);"


@pytest.fixture
def original(start, tmp_path):
    """Return a function that opens a machine whose stored values differ from those that its definitions give."""

    def original(definition):
        with closing(start()) as machine:
            run_all(machine, lambda db: db.executescript(tables_with(definition) + FILL).close())
        execute(tmp_path / "a/state.sqlite", REDEFINE)
        return start()

    return original


@pytest.mark.slow
@pytest.mark.parametrize("definition", DEFINITIONS.values(), ids=DEFINITIONS)
def test_restore_keeps_the_values_and_the_definition(start, original, monkeypatch, definition):
    monkeypatch.setattr(reading, "PART_BYTES", 1)
    source, restored = original(definition), start(name="b")
    restored.restore(source.snapshot())
    assert restored.query(READ) == source.query(READ)
    for machine in source, restored:
        run_all(machine, "INSERT INTO lines (net) VALUES (7)")
    assert list(restored.snapshot()) == list(source.snapshot())


@pytest.mark.slow
@pytest.mark.parametrize("definition", DEFINITIONS.values(), ids=DEFINITIONS)
def test_adoption_and_export_keep_the_values(tmp_path, definition):
    file = execute(tmp_path / "shop.db", f"{tables_with(definition)} {FILL}; {REDEFINE}")
    result = restore(file, machine_of(schema_of(file)), "--write")
    assert result.exit_code == 0, result.output
    exported = export(tmp_path / "1", tmp_path / "out.db")
    assert select(exported, READ) == select(file, READ)
    assert schema_of(exported) == schema_of(file)


@pytest.mark.slow
def test_adoption_computes_only_the_columns_that_get_another_expression(tmp_path):
    table = "CREATE TABLE lines (net, a AS (net * 2) STORED, b AS (net * 2) STORED);"
    file = execute(tmp_path / "shop.db", f"{table} INSERT INTO lines VALUES (1); {REDEFINE}")
    edited = 'CREATE TABLE lines (net, A GENERATED ALWAYS AS ("NET"*3) STORED, b AS (net * 5) STORED)'
    assert restore(file, machine_of(edited), "--write").exit_code == 0
    assert select(export(tmp_path / "1", tmp_path / "out.db"), "SELECT a, b FROM lines") == [(2, 5)]


def test_snapshot_without_the_values_is_restored_by_computing_them(start, original):
    restored = start(name="b")
    restored.restore(without_stored_values(original(DEFINITIONS["short form"]).snapshot()))
    assert restored.query("SELECT gross FROM lines ORDER BY net") == [(3,), (6,), (9,)]
