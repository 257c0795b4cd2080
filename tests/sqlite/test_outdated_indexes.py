"""An index with the words or keys of another SQLite is built again, and real damage is still reported.

These tests imitate the other SQLite by changing a text or a definition behind the back of its index.
"""

from contextlib import closing

import pytest

from tests.sqlite.existing import execute, export, machine_of, restore, schema_of, select
from tests.sqlite.machines import content, machine_with
from totora import ConfigurationError
from totora.state.machine.checksums import ONLY_NAMED

pytestmark = pytest.mark.slow

MODULES = {"fts3": "c0text", "fts4": "c0text", "fts5": "c0"}
"""The name of the column that holds the text, for each module."""

OTHER_MARK = "PRAGMA user_version = 3001000;"
SEARCH = "SELECT rowid FROM words WHERE words MATCH 'plums'"


def tables_with(module):
    return f"CREATE VIRTUAL TABLE words USING {module}(text); INSERT INTO words VALUES ('pears');"


def other_words(module):
    return f"UPDATE words_content SET {MODULES[module]} = 'red plums';"


def damage_of(machine):
    return machine.__totora_hooks__().new_damage_check()()


@pytest.mark.parametrize("module", MODULES)
@pytest.mark.parametrize("has_other_sqlite", [True, False])
def test_start_rebuilds_a_full_text_index_only_for_another_sqlite(start, tmp_path, module, has_other_sqlite):
    kind = machine_with(tables_with(module))
    start(kind).close()
    execute(tmp_path / "a/state.sqlite", other_words(module) + OTHER_MARK * has_other_sqlite)
    machine = start(kind)
    assert (damage_of(machine) is None) == has_other_sqlite
    assert machine.query(SEARCH) == [(1,)] * has_other_sqlite


@pytest.mark.parametrize("module", MODULES)
@pytest.mark.parametrize("has_other_sqlite", [True, False])
def test_restore_rebuilds_a_full_text_index_only_for_another_sqlite(
    start, tmp_path, monkeypatch, module, has_other_sqlite
):
    kind = machine_with(tables_with(module))
    start(kind).close()
    execute(tmp_path / "a/state.sqlite", other_words(module))
    parts, restored = list(start(kind).snapshot()), start(kind, "b")
    if has_other_sqlite:
        monkeypatch.setattr("sqlite3.sqlite_version_info", (3, 99, 0))
    restored.restore(iter(parts))
    assert (damage_of(restored) is None) == has_other_sqlite
    assert restored.query(SEARCH) == [(1,)] * has_other_sqlite


def test_start_with_another_sqlite_refuses_a_damaged_page_beside_an_outdated_index(start, tmp_path):
    kind = machine_with(tables_with("fts5") + "CREATE TABLE later (a)")
    start(kind).close()
    file = execute(tmp_path / "a/state.sqlite", other_words("fts5") + OTHER_MARK)
    file.write_bytes(damaged := file.read_bytes()[:-4096] + bytes(4096))
    with pytest.raises(ConfigurationError, match="The file is unchanged"):
        start(kind)
    assert file.read_bytes() == damaged


@pytest.mark.parametrize("module", ["fts4", "fts5"])
def test_replicas_do_not_compare_how_many_words_their_sqlite_has_found(start, tmp_path, module):
    kind = machine_with(tables_with(module))
    with closing(start(kind)) as machine:
        before = content(machine)
    execute(
        tmp_path / "a/state.sqlite",
        "UPDATE words_docsize SET " + ("sz" if module == "fts5" else "size") + " = x'07'",
    )
    assert content(start(kind)) == before
    assert f"{ONLY_NAMED}words_docsize" in before


PARTS = "CREATE TABLE parts (id INTEGER PRIMARY KEY, net, half AS (net / 2)); INSERT INTO parts (net) VALUES (4), (8);"


def with_index(definition, before, after):
    redefine = f"UPDATE sqlite_master SET sql = replace(sql, '{before}', '{after}')"
    return f"{PARTS} CREATE {definition}; PRAGMA writable_schema = ON; {redefine};"


SOUND = {
    "expression": with_index("INDEX i ON parts (round(net / 2))", "/ 2", "/ 4"),
    "unique expression": with_index("UNIQUE INDEX i ON parts (round(net / 2))", "/ 2", "/ 4"),
    "virtual column": with_index("INDEX i ON parts (half)", "/ 2", "/ 4"),
    "computed condition": with_index("INDEX i ON parts (net) WHERE round(net / 2) > 1", "/ 2", "/ 4"),
    "condition on a virtual column": with_index("INDEX i ON parts (net) WHERE half < 3", "/ 2", "/ 4"),
    **{module: tables_with(module) + other_words(module) for module in MODULES},
}
DAMAGED = {
    "ordinary index": with_index("INDEX i ON parts (id)", "(id)", "(net)"),
    "plain condition": with_index("INDEX i ON parts (net) WHERE net < 5", "< 5", "< 9"),
    "lost entry of an expression": with_index(
        "INDEX i ON parts (round(net)) WHERE net < 5", "WHERE net < 5", ""
    ),
    "behind a harmless report": tables_with("fts5")
    + other_words("fts5")
    + with_index("INDEX i ON parts (round(id)); CREATE INDEX j ON parts (id)", "(id)", "(net)"),
}


@pytest.mark.parametrize("script", SOUND.values(), ids=SOUND)
def test_adoption_accepts_an_index_that_another_sqlite_may_have_built(tmp_path, script):
    file = execute(tmp_path / "shop.db", script)
    result = restore(file, machine_of(schema_of(file)), "--write")
    assert result.exit_code == 0, result.output
    assert select(export(tmp_path / "1", tmp_path / "out.db"), "PRAGMA integrity_check") == [("ok",)]


@pytest.mark.parametrize("script", DAMAGED.values(), ids=DAMAGED)
def test_adoption_refuses_an_index_that_no_sqlite_would_have_built(tmp_path, script):
    file = execute(tmp_path / "shop.db", script)
    result = restore(file, machine_of(schema_of(file)), "--write")
    assert result.exit_code == 1
    assert "damaged" in result.stderr
