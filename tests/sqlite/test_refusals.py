"""SQL that would make replicas differ is refused, and the rest of its batch is not affected."""

import sqlite3
from contextlib import closing, suppress

import pytest

from tests.sqlite.machines import TABLES, add, machine_with, names, run, run_all

LARGEST = (1 << 63) - 1

Indirect = machine_with(
    f"""
    {TABLES};
    CREATE TABLE stamped (a, at DEFAULT CURRENT_TIMESTAMP);
    CREATE TABLE drawn (a, number DEFAULT (random()));
    CREATE TABLE dated (a, day DEFAULT (date('now')));
    CREATE TABLE watched (a);
    CREATE TRIGGER draws AFTER INSERT ON watched BEGIN UPDATE watched SET a = randomblob(4); END;
    CREATE TRIGGER resets AFTER DELETE ON watched BEGIN DELETE FROM totora_results; END;
    CREATE VIEW clock AS SELECT time('now');
    """
)

REFUSED = [
    # Functions
    "SELECT random()",
    "SELECT CURRENT_DATE",
    "SELECT CURRENT_TIME",
    "SELECT changes()",
    "SELECT total_changes()",
    "SELECT sqlite_version()",
    "SELECT sqlite_source_id()",
    "SELECT sqlite_compileoption_get(0)",
    "SELECT date()",
    "SELECT datetime('N' || 'OW', '+1 day')",
    "SELECT julianday(CAST('now' AS BLOB))",
    "SELECT julianday('now' || char(0) || 'x')",
    "SELECT time('subsec')",
    "SELECT strftime('%s')",
    "SELECT strftime('%s', 'now')",
    "SELECT datetime(0, 'unixepoch', 'LocalTime')",
    "SELECT datetime('2020-01-01', 'utc')",
    "SELECT iif(column1 = 3, random(), 0) FROM (VALUES (1), (2), (3))",
    # Defaults, triggers and views
    "INSERT INTO stamped (a) VALUES (1)",
    "INSERT INTO drawn (a) VALUES (1)",
    "INSERT INTO dated (a) VALUES (1)",
    "INSERT INTO watched VALUES (1)",
    "DELETE FROM watched",
    "SELECT * FROM clock",
    # Ends of the transaction
    "COMMIT",
    "END",
    "ROLLBACK",
    "BEGIN IMMEDIATE",
    "RELEASE totora_command",
    "ROLLBACK TO TOTORA_COMMAND",
    "SAVEPOINT totora_command",
    "INSERT OR /* both */ ROLLBACK INTO items (name) VALUES ('a')",
    "UPDATE OR ROLLBACK items SET name = 'a'",
    "CREATE TABLE more (a UNIQUE ON CONFLICT ROLLBACK)",
    "CREATE TRIGGER more BEFORE INSERT ON items BEGIN SELECT RAISE (ROLLBACK, 'no'); END",
    "CREATE TABLE more (a REFERENCES items DEFERRABLE INITIALLY DEFERRED)",
    # State of the connection or of the file
    "ATTACH ':memory:' AS other",
    "VACUUM",
    "ANALYZE",
    "CREATE TEMP TABLE more (a)",
    "CREATE TABLE temp.more (a)",
    "CREATE TEMP VIEW more AS SELECT 1",
    "CREATE TEMP TRIGGER more AFTER INSERT ON items BEGIN SELECT 1; END",
    "CREATE TRIGGER temp.more AFTER INSERT ON main.items BEGIN SELECT 1; END",
    "CREATE VIRTUAL TABLE temp.more USING fts5(a)",
    "CREATE VIRTUAL TABLE more USING dbstat",
    "PRAGMA defer_foreign_keys = ON",
    "; -- first\npragma data_version",
    "SELECT * FROM pragma_data_version",
    "SELECT * FROM pragma_page_count",
    "SELECT * FROM pragma_quick_check",
    "SELECT * FROM sqlite_temp_master",
    "EXPLAIN SELECT * FROM items",
    "SELECT * FROM pragma_database_list",
    'SELECT rootpage FROM main."sqlite_master"',
    f"INSERT INTO items VALUES ({LARGEST}, 'last')",
    # Tables of totora
    "SELECT count(*) FROM totora_results",
    "UPDATE Totora_State SET applied_index = 0",
    "DROP TABLE totora_results",
    "ALTER TABLE totora_state ADD COLUMN more",
    "CREATE INDEX more ON totora_results (data)",
    "CREATE TRIGGER more AFTER INSERT ON items BEGIN UPDATE sqlite_sequence SET seq = new.id; END",
    "CREATE TABLE more (a REFERENCES totora_state (applied_index))",
    "ALTER TABLE items ADD COLUMN more REFERENCES 'Totora_Results' (data)",
    "CREATE TRIGGER more AFTER UPDATE ON totora_state BEGIN SELECT 1; END",
]


@pytest.mark.slow
@pytest.mark.parametrize("sql", REFUSED)
def test_statement_is_refused(start, sql):
    """It comes twice, because SQLite asks the authorizer only for statements that are not in its cache."""
    machine = start(Indirect)
    run_all(machine, add("a"))
    outcomes = run(machine, add("b"), sql, sql, add("c"))
    assert list(map(type, outcomes[1:3])) == [sqlite3.NotSupportedError] * 2, outcomes
    assert names(machine) == ["a", "b", "c"]


@pytest.mark.parametrize(
    "end", [lambda db: db.commit(), lambda db: db.rollback(), lambda db: db.executescript("COMMIT;")]
)
def test_methods_do_not_end_the_transaction(start, end):
    machine = start()
    assert isinstance(run(machine, add("a"), end)[1], sqlite3.NotSupportedError)
    assert names(machine) == ["a"]


def test_refusal_says_what_to_do_and_does_not_affect_the_next_error(start):
    refused, failed = run(start(), "SELECT random()", "SELECT missing")
    assert str(refused) == "random() differs between replicas: pass the value in the command"
    assert "no such column" in str(failed)


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        "SELECT date('2024-02-28', '+2 days'), time(0, 'unixepoch'), julianday('2000-01-01 12:00'), date(NULL)",
        "SELECT strftime('now', '2020-01-01'), strftime('%s', '2020-01-01', 'start of year'), datetime(2451545.25)",
        "SELECT date('no date'), datetime('2020-01-01 10:00+02:00')",
        "SELECT 'OR ROLLBACK', 'sqlite_master' -- INITIALLY DEFERRED",
        "SELECT value FROM json_each('[1, 2]')",
        "SELECT name FROM pragma_table_info('items')",
        ("CREATE TABLE a (at, day AS (date(at)) STORED); CREATE INDEX b ON a (time(at)); "
        "INSERT INTO a VALUES ('2020-01-01 10:00'); SELECT * FROM a"),
        "CREATE TABLE a (b, at DEFAULT CURRENT_TIMESTAMP); INSERT INTO a VALUES (1, 2); SELECT * FROM a",
        ("ALTER TABLE items ADD COLUMN b CHECK (b > 0); ALTER TABLE items RENAME b TO c; ALTER TABLE items DROP c; "
        "ALTER TABLE items RENAME TO d; REINDEX; SELECT * FROM d"),
        "CREATE VIRTUAL TABLE a USING fts5(b); INSERT INTO a VALUES ('red pears'); SELECT * FROM a('pears')",
        "CREATE VIRTUAL TABLE a USING rtree(id, low, high); INSERT INTO a VALUES (1, 2, 3); SELECT * FROM a",
    ],
)  # fmt: skip
def test_deterministic_sql_gives_what_sqlite_gives(start, script):
    statements = script.split("; ")
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.execute(TABLES)
        expected = [plain.execute(each).fetchall() for each in statements]
    assert run_all(start(), *statements) == expected


@pytest.mark.slow
def test_last_rowid_is_the_same_after_a_restart_and_a_restore(start):
    """An insert that is ignored shows the rowid of an earlier command, even of a failed one."""

    def add_and_fail(db):
        db.execute("INSERT INTO items VALUES (70, 'undone')")
        raise ValueError

    def read(db):
        ignored = db.execute("INSERT OR IGNORE INTO items (name) VALUES ('a')")
        return ignored.lastrowid, db.execute("SELECT last_insert_rowid()").fetchone()[0]

    running, restarted, restored = start(name="a"), start(name="b"), start(name="c")
    for machine in (running, restarted):
        run(machine, add("a"), add_and_fail)
    with running.transaction():
        running.keep_results(1, b"results")
    restored.restore(running.snapshot())
    restarted.close()
    assert [run_all(machine, read) for machine in (running, start(name="b"), restored)] == [[(70, 70)]] * 3


def test_largest_rowid_is_not_stored_if_the_refusal_is_caught(start):
    def ignore_refusal(db):
        with suppress(sqlite3.Error):
            db.executemany("INSERT INTO items VALUES (?, ?)", [(LARGEST, "last"), (5, "other")])

    machine = start()
    outcomes = run(machine, ignore_refusal, "DELETE FROM items WHERE id = 5", add("a"))
    assert isinstance(outcomes[0], sqlite3.NotSupportedError)
    assert outcomes[1:] == [[], 1]


def test_foreign_keys_are_checked_for_each_command(start):
    machine = start(machine_with(f"{TABLES}; CREATE TABLE parts (item REFERENCES items)"))
    outcomes = run(machine, "INSERT INTO parts VALUES (1)", add("a"), "INSERT INTO parts VALUES (1)")
    assert list(map(type, outcomes)) == [sqlite3.IntegrityError, int, list]
