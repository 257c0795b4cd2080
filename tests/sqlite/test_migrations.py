"""Tables change with the version in force, once, and scripts that have run cannot change."""

import sqlite3

import pytest

from tests.sqlite.machines import TABLES, Anything, add, machine_with, run, run_all
from totora import ConfigurationError, LocalFailure

PRICES = {2: "ALTER TABLE items ADD COLUMN price DEFAULT 1", 4: "UPDATE items SET price = price * 100"}
ITEMS = "SELECT * FROM items"


def test_each_migration_runs_once_when_its_version_is_in_force(start):
    machine = start(machine_with())
    run_all(machine, add("a"))
    machine.close()
    machine = start(machine_with(migrations=PRICES))
    assert (machine.version, machine.query(ITEMS)) == (1, [(1, "a")])
    machine.use_version(3)
    assert (machine.version, machine.query(ITEMS)) == (3, [(1, "a", 1)])
    machine.use_version(4)
    machine.close()
    machine = start(machine_with(migrations=PRICES))
    for version in (1, 3, 4, 4):  # A start passes the old entries again.
        machine.use_version(version)
    assert (machine.version, machine.query(ITEMS)) == (4, [(1, "a", 100)])


@pytest.mark.slow
def test_restore_takes_the_version_of_the_snapshot(start):
    old, new = start(machine_with(), "a"), start(machine_with(migrations=PRICES), "b")
    run_all(old, add("a"))
    new.use_version(4)
    new.restore(old.snapshot())
    assert new.version == 1
    new.use_version(4)
    assert new.query(ITEMS) == [(1, "a", 100)]
    with pytest.raises(ConfigurationError, match="have version 4"):
        old.restore(iter(list(new.snapshot())))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("UPDATE items SET name = 'same'", "UNIQUE"),
        ("UPDATE items SET name = random() WHERE name = 'a'", "differs between replicas"),
        (
            "CREATE TABLE parts (item REFERENCES items); INSERT INTO parts SELECT 9 FROM items WHERE name = 'a'",
            "a row of parts refers",
        ),
    ],
)
def test_untried_migration_that_fails_stops_the_node_and_can_be_corrected(start, script, reason):
    machine = start(machine_with(migrations={2: f"INSERT INTO items (name) VALUES ('undone'); {script}"}))
    run_all(machine, add("a"))
    with pytest.raises(LocalFailure, match=rf"Shop\.migrations\[2\] has failed.*{reason}"):
        machine.use_version(2)
    machine.close()
    machine = start(machine_with(migrations=PRICES))
    machine.use_version(2)
    assert machine.query(ITEMS) == [(1, "a", 1)]


@pytest.mark.slow
@pytest.mark.parametrize("script", ["ALTER TABLE item ADD price", "ALTER TABLE items ADD", "ANALYZE"])
def test_migration_that_fails_without_rows_is_refused_at_the_start(start, script):
    """So only the first node of an upgrade is affected, and the former release still runs on it."""
    start(machine_with()).close()
    with pytest.raises(ConfigurationError, match=r"Shop\.migrations\[2\] has failed"):
        start(machine_with(migrations={2: script}))
    assert start(machine_with()).version == 1


def test_replacing_a_table_keeps_the_rows_that_refer_to_it(start):
    tables = f"{TABLES}; CREATE TABLE parts (item REFERENCES items ON DELETE CASCADE)"
    replace = """
        CREATE TABLE new_items (id INTEGER PRIMARY KEY, name NOT NULL);
        INSERT INTO new_items SELECT * FROM items;
        DROP TABLE items;
        ALTER TABLE new_items RENAME TO items;
    """
    machine = start(machine_with(tables, {2: replace}))
    run_all(machine, add("a"), "INSERT INTO parts VALUES (1)")
    machine.use_version(2)
    assert machine.query("SELECT * FROM parts") == [(1,)]
    assert isinstance(run(machine, "INSERT INTO parts VALUES (9)")[0], sqlite3.IntegrityError)


@pytest.mark.slow
@pytest.mark.parametrize(
    "edited",
    [
        machine_with(TABLES.replace(" UNIQUE", ""), {2: PRICES[2]}),
        machine_with(migrations={2: PRICES[2] + "0"}),
        machine_with(migrations={2: PRICES[2], 3: "DELETE FROM items"}),
        machine_with(),
    ],
)
def test_script_that_has_run_cannot_change(start, edited):
    machine = start(machine_with(migrations=PRICES))
    run_all(machine, add("a"))
    machine.use_version(3)
    machine.close()
    with pytest.raises(ConfigurationError, match=r"put a change into migrations\[4\]"):
        start(edited)


def test_script_may_be_formatted_again(start):
    machine = start(machine_with())
    run_all(machine, add("a"))
    machine.close()
    assert start(machine_with(TABLES.lower().replace("(", " (  -- what we sell\n"))).version == 1


@pytest.mark.parametrize(
    ("attributes", "message"),
    [
        ({"tables": [TABLES]}, "one text"),
        ({"migrations": ["SELECT 1"]}, "a dictionary"),
        ({"migrations": {1: "SELECT 1"}}, "from 2 on"),
        ({"migrations": {"2": "SELECT 1"}}, "from 2 on"),
        ({"migrations": {2: print}}, "a text"),
        ({"use_version": lambda self, version: None}, r"read self\.version"),
        ({"__init__": lambda self: setattr(self, "migrations", PRICES)}, "in the class"),
        ({"tables": "CREATE TABL items (a)"}, r"Shop\.tables has failed.*syntax error"),
    ],
)
def test_wrong_declaration_is_refused(start, attributes, message):
    with pytest.raises(ConfigurationError, match=message):
        start(type("Shop", (Anything,), attributes))
