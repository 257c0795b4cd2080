"""The nodes of a Django project have its SQL functions, and none of these can stop a node."""

import inspect
import json
import re
import sqlite3
import subprocess
import time
import tracemalloc
from contextlib import closing, suppress
from itertools import product

import pytest
from django.db.backends.sqlite3 import _functions

from tests.django.projects import PROGRAMS
from tests.machinery.pages import ROOT
from tests.sqlite.existing import export, restore, select
from totora import Service, Settings
from totora.django import SqlDatabase, functions
from totora.sim import Cluster
from totora.sqlite import default

DECLARED = functions.DECLARATION.functions
MOMENT = "2024-03-31 23:30:00"


@pytest.fixture(scope="module")
def db():
    database = SqlDatabase()
    with Service(machine=database).testing(), closing(database.connect(isolation_level=None)) as db:
        db.execute("CREATE TABLE results (value)")
        yield db


@pytest.mark.required
@pytest.mark.slow
@pytest.mark.parametrize("programs", PROGRAMS)
def test_each_function_of_django_was_checked_and_loads_without_settings(programs):
    """If Django has a new function, read it, bound its time and memory, and list it in `totora.django.functions`."""
    code = (
        "from django.conf import settings; from totora.django import functions, service; "
        "print(settings.configured, functions.functions_of_django().keys() - functions.DECLARATION.functions.keys())"
    )
    printed = subprocess.check_output([programs / "python", "-c", code], cwd=ROOT / "src", text=True)
    assert printed.strip() == "False {'sign'}"


def test_new_function_of_django_is_not_declared(monkeypatch):
    monkeypatch.setattr(_functions, "register", lambda connection: connection.create_function("NEW", 1, str))
    assert functions.functions_of_django() == {"new": str}
    assert dict(functions._checked_functions()) == {}


def test_no_function_hides_one_of_sqlite():
    """Otherwise a node that has met it in a record could not repeat that of a leader without it."""
    with closing(sqlite3.connect(":memory:")) as empty:
        assert DECLARED.keys().isdisjoint(name for name, *_ in empty.execute("PRAGMA function_list"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "expression",
    [
        f"django_datetime_cast_date('{MOMENT}', 'Europe/Berlin', 'UTC')",
        f"django_datetime_extract('week_day', '{MOMENT}', NULL, NULL) + django_date_extract('year', NULL)",
        f"django_format_dtdelta('+', '{MOMENT}', 86400000000) || django_format_dtdelta('*', 1000000000, 2.5)",
        "lpad('a', 4, 'xy') || rpad('a', 4, 'xy') || repeat('ab', 2) || reverse('äb') || md5('a')",
        "coalesce(repeat(NULL, 2), lpad('a', NULL, 'b'), NULL REGEXP 'a', 'a' REGEXP NULL, sign(-2))",
        "(SELECT stddev_samp(column1) || var_pop(column1) FROM (VALUES (1), (2), (4.5)))",
        "(12 REGEXP '^1') || ('Äb' REGEXP '(?i)^äB$') || ('a' REGEXP 'b')",
        r"'ann@mail.example.org' REGEXP '^[\w.+-]+@([a-z0-9-]+\.)+[a-z]{2,63}$'",
        r"'10.0.0.1' REGEXP '^(\d{1,3}\.){3}\d{1,3}$|^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$'",
        f"'word799' REGEXP '^({'|'.join(f'word{number}' for number in range(800))})$'",
    ],
    ids=lambda expression: expression[:30],
)
def test_result_is_that_of_django(expression, db):
    with closing(sqlite3.connect(":memory:")) as plain:
        _functions.register(plain)
        expected = plain.execute(f"SELECT {expression}").fetchall()
    assert db.execute(f"SELECT {expression}").fetchall() == expected
    db.execute(f"REPLACE INTO results (rowid, value) VALUES (1, {expression})")
    assert db.execute("SELECT value FROM results").fetchall() == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", sorted(name for name, each in DECLARED.items() if not isinstance(each, type))
)
def test_no_arguments_let_a_function_build_far_more_than_their_size(name):
    original = functions.functions_of_django()[name]
    values = ["*", "ab " * 20_000, b"ab", 50_000_000]
    count = len(inspect.signature(original).parameters)
    tracemalloc.start()
    try:
        for arguments in product(values, repeat=count):
            with suppress(Exception):
                DECLARED[name](*arguments)
            assert tracemalloc.get_traced_memory()[1] < 500_000, f"{arguments!r:.200}"
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["SELECT ? REGEXP ?", "INSERT INTO results VALUES (? REGEXP ?)"])
@pytest.mark.parametrize(
    ("pattern", "length"),
    [
        ("(a|aa)+b?$", 80),
        ("(?R)", 1),
        ("a{1000000}", 1),
        ("(?:a{1000}){1000}", 1),
        ("(" * 18 + "a" + ")+" * 18, 1),
        ("(?x)a{1 0 0 0 0 0 0}", 1),
        ("a" * 1_000, 1_000),
        ("a[|]" * 500, 1_000),
        ("a|" * 6_000, 1),
    ],
    ids=lambda value: str(value)[:20],
)
def test_costly_pattern_is_refused(pattern, length, statement, db, monkeypatch):
    monkeypatch.setattr(functions, "MATCH_S_MAX", 0.02)
    with pytest.raises(sqlite3.NotSupportedError, match=r"this regular expression .* could stop a node"):
        db.execute(statement, ("a" * length + "!", pattern))


@pytest.mark.parametrize(
    ("pattern", "length"),
    [(r"\w*\d\d", 5_000_000), (f"[{'b-c' * 100}]+", 100_000), (f"(?:{'b|' * 150}c)*", 100_000)],
    ids=["class", "set", "branches"],
)
def test_text_is_refused_if_its_repeated_scans_could_outlast_the_time_limit(pattern, length):
    assert DECLARED["regexp"](pattern, "b" * 10 + "12")
    with pytest.raises(sqlite3.NotSupportedError, match="too long for this regular expression"):
        DECLARED["regexp"](pattern, "11" + "b" * length)


@pytest.mark.filterwarnings("ignore::FutureWarning")
def test_pattern_has_the_meaning_that_it_has_in_re():
    parts = ["a", "{e}", "{id}", "{1<s<3}", "{2}", "{,1}", "{}", "[[:alpha:]]", "[:a]", r"\{d}", r"\\"]
    texts = ["", "b", "aa", "1:", "a{e}", "a{id}", "aa]", "{d}a", "a{}", "\\{e}", "a{1<s<3}"]
    for pattern in map("".join, product([*parts, r"\N{DIGIT ONE}"], repeat=2)):
        with suppress(re.error):
            expected = [bool(re.search(pattern, text)) for text in texts]
            assert [DECLARED["regexp"](pattern, text) for text in texts] == expected, pattern


def test_many_small_patterns_stay_compiled_and_large_ones_do_not():
    large, small = map(functions._compiled, ("large{9000}", "small"))
    for number in range(50):
        DECLARED["regexp"](f"word{number}", "")
    assert functions._compiled("small") is small
    assert functions._compiled("large{9000}") is not large


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(name for name, each in DECLARED.items() if isinstance(each, type)))
def test_aggregate_has_the_result_of_django(name, db):
    text = f"SELECT {name}(column1) FROM (VALUES (7), (3), (11))"
    with closing(sqlite3.connect(":memory:")) as plain:
        _functions.register(plain)
        assert db.execute(text).fetchall() == plain.execute(text).fetchall()


def test_aggregate_keeps_a_bounded_list(db, monkeypatch):
    monkeypatch.setattr(functions, "AGGREGATED_VALUES_MAX", 100)
    endless = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT var_pop({}) FROM n"
    with pytest.raises(sqlite3.NotSupportedError, match="has over 100 values"):
        db.execute(endless.format("i"))
    with pytest.raises(sqlite3.OperationalError, match="'step' method raised error"):
        db.execute(endless.format("zeroblob(1000)"))


@pytest.mark.slow
def test_many_slow_calls_in_one_row_end_at_the_time_limit(monkeypatch):
    """SQLite notices an interruption only between rows."""
    calls = []
    monkeypatch.setitem(DECLARED, "md5", lambda text: calls.append(time.sleep(0.01)))
    database = SqlDatabase()
    service = Service(machine=database, settings=Settings(command_timeout_s=0.3))
    script = "BEGIN; SELECT " + ", ".join(["md5('a')"] * 900)
    with (
        service.testing(),
        closing(database.connect()) as db,
        pytest.raises(sqlite3.OperationalError, match="did not end"),
    ):
        db.executescript(script)
    assert 0 < len(calls) < 900


@pytest.mark.slow
def test_default_service_is_named_as_the_mistake():
    database = SqlDatabase()
    with Cluster(1, machine=default.SqlDatabase) as cluster:
        db = cluster.start().settle().attach(database).connect()
        with pytest.raises(sqlite3.NotSupportedError, match=r"the default one.* totora.django:service"):
            db.execute("SELECT 'a' REGEXP 'b'")


def django_file(path, script):
    with closing(sqlite3.connect(path)) as plain:
        _functions.register(plain)
        plain.executescript(f"{script}; INSERT INTO t (a) VALUES ('{MOMENT}')")
    return path


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        "CREATE TABLE t (a); CREATE INDEX i ON t ((django_datetime_cast_date(a, 'UTC', 'UTC')))",
        "CREATE TABLE t (a); CREATE UNIQUE INDEX i ON t (a) WHERE a REGEXP '2'",
        "CREATE TABLE t (a, CONSTRAINT c CHECK (a REGEXP '2')); CREATE INDEX i ON t (a)",
        "CREATE TABLE t (a, b GENERATED ALWAYS AS (MD5(a)) STORED)",
        "CREATE TABLE t (a, b GENERATED ALWAYS AS (MD5(a)) VIRTUAL)",
    ],
)
def test_file_with_a_stored_function_is_refused_in_the_words_of_django(script, tmp_path):
    result = restore(django_file(tmp_path / "db.sqlite3", script), Service(machine=SqlDatabase()), "--json")
    (problem,) = json.loads(result.stdout)["problems"]
    assert re.match(r"the (table t|index i): .* cannot use \w+\(\), .* CheckConstraint", problem)


@pytest.mark.slow
def test_file_may_use_functions_in_defaults_views_and_triggers(tmp_path):
    script = """
        CREATE TABLE t (a, b DEFAULT (RAND()));
        CREATE VIEW v AS SELECT VAR_POP(b) FROM t;
        CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE t SET a = MD5(a); END
    """
    file = django_file(tmp_path / "db.sqlite3", script)
    report = json.loads(restore(file, Service(machine=SqlDatabase()), "--json", "--write").stdout)
    assert report["problems"] == report["warnings"] == []
    assert select(export(tmp_path / "1", tmp_path / "out.db"), "SELECT * FROM t") == select(
        file, "SELECT * FROM t"
    )
