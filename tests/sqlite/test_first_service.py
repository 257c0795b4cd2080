"""Ordinary Python in a class with methods behaves in a test as on a cluster, or gets a message that says why not."""

import re
import sqlite3
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from unittest import mock

import pytest

from support.waiting import eventually_in_thread
from tests.machinery.pages import Terminal, block, guide
from totora import ConfigurationError, Context, Node, Service, SqliteMachine, command, query
from totora.sim import Cluster
from totora.sqlite import SqlDatabase


def node_of(machine, directory):
    return Node(1, {1: ("127.0.0.1", 1)}, bind=("127.0.0.1", 0), machine=machine, data_dir=directory)


class Notes(SqlDatabase):
    tables = "CREATE TABLE notes (text)"

    @command
    def add(self, text: str) -> None:
        self.insert(text)

    def insert(self, text):
        self.db.execute("INSERT INTO notes VALUES (?)", (text,))

    @query
    def count(self) -> int:
        return self.db.execute("SELECT count(*) FROM notes").fetchone()[0]


# -- scripts of base classes


class Users(SqlDatabase):
    tables = "CREATE TABLE users (name TEXT);"
    migrations = {2: "ALTER TABLE users ADD COLUMN mail TEXT;"}  # noqa: RUF012


class Invoices(SqlDatabase):
    tables = "CREATE TABLE invoices (number TEXT);"
    migrations = {2: "CREATE UNIQUE INDEX numbers ON invoices (number);"}  # noqa: RUF012

    @command
    def bill(self, number: str) -> int:
        return self.db.execute("INSERT OR IGNORE INTO invoices VALUES (?)", (number,)).rowcount


BOTH = {"tables": Users.tables + Invoices.tables}
COMBINED = BOTH | {"migrations": {**Users.migrations, 3: Invoices.migrations[2]}}
LAYOUTS = {
    "second mixin": ((Users, Invoices), {}, ["Invoices.tables and Invoices.migrations[2]"]),
    "only its migration": ((Users, Invoices), BOTH, ["Invoices.migrations[2]"]),
    "same version": (
        (Users, Invoices),
        BOTH | {"migrations": Users.migrations | Invoices.migrations},
        ["Users.migrations[2]"],
    ),
    "forgotten earlier version": ((Users,), {"migrations": {3: "DROP TABLE users"}}, ["Users.migrations[2]"]),
    "own tables beside two bases": (
        (Users, Invoices),
        {"tables": "CREATE TABLE people (name)"},
        ["Users.tables"],
    ),
    "combined": ((Users, Invoices), COMBINED, []),
    "combined by a mixin": ((type("Schema", (), COMBINED), Users, Invoices), {}, []),
    "other spelling": (
        (Users, Invoices),
        BOTH | {"migrations": {2: Users.migrations[2], 3: "create unique index numbers on invoices(number)"}},
        [],
    ),
    "replaced": ((Users,), {"tables": "CREATE TABLE people (name)", "migrations": {}}, []),
    "replaced beside a mixin": (
        (type("Plain", (), {}), Users),
        {"tables": "CREATE TABLE people (name)", "migrations": {}},
        [],
    ),
    "mixin without scripts": ((Users, type("Plain", (), {"tables": ("a",), "migrations": None})), {}, []),
}


@pytest.mark.parametrize(("bases", "members", "hidden"), LAYOUTS.values(), ids=LAYOUTS)
def test_script_that_never_runs_is_refused(bases, members, hidden):
    refusal = pytest.raises(ConfigurationError, match=re.escape(f"Store never runs {''.join(hidden)}:"))
    with refusal if hidden else nullcontext():
        type("Store", bases, members)


@pytest.mark.slow
def test_advice_for_a_hidden_script_suits_an_existing_cluster(tmp_path):
    with pytest.raises(ConfigurationError, match=r"add it to Store\.migrations under a new version"):
        type("Store", (Users, Invoices), BOTH)
    # This class has the scripts that an earlier release of totora has run for the refused one.
    first = type("Store", (Users,), BOTH | {"bill": command(Invoices.bill.function)})()
    with node_of(first, tmp_path):
        first.bill.wait("R1")
    second = type("Store", (Users, Invoices), COMBINED)()
    with node_of(second, tmp_path) as node:
        eventually_in_thread("version 3", lambda: node.wait(node.status).upgrade.version_in_force == 3)
        assert second.bill.wait("R1") == 0


# -- the global object, and forgotten decorators


class Global(Notes):
    def insert(self, text):
        GLOBAL.db.execute("INSERT INTO notes VALUES (?)", (text,))


GLOBAL = Global()


@pytest.mark.parametrize("given", [Global, Global()], ids=["class", "object"])
def test_db_of_the_global_object_works_in_testing(given):
    service = Service(machine=given)
    for _ in range(2):
        with service.testing():
            service.machine.add.wait("a")
            assert service.machine.count.wait() == 1


def test_db_of_the_global_object_works_in_a_unit_test_and_in_the_simulator():
    own = Global()
    own.add.direct("a")
    assert own.count.direct() == 1
    with Cluster(3, machine=Global, seed=1) as cluster:
        attached = cluster.start().attach(Global())
        attached.add.wait("a")
        cluster.kill(cluster.leader())
        attached.add.wait("b")
        assert attached.count.wait() == 2


def test_db_of_the_global_object_works_in_apply():
    class Applied(SqliteMachine):
        tables = Notes.tables

        def apply(self, text: str) -> int:
            return applied.db.execute("INSERT INTO notes VALUES (?)", (text,)).lastrowid

        def query(self, _: None) -> None: ...

    service = Service(machine=(applied := Applied()))
    with service.testing():
        assert service.wait(service.apply, "a") == 1


def test_db_of_another_class_does_not_reach_the_running_command():
    class Other(Notes):
        insert = Global.insert

    with pytest.raises(sqlite3.ProgrammingError, match="works only within"):
        Other().add.direct("a")


def test_objects_of_one_class_keep_their_own_rows_and_row_factory():
    class Rows(Notes):
        def __init__(self, factory=None):
            self.db.row_factory = factory

        def insert(self, text):
            Rows(lambda *_: "wrong")
            assert self.db.execute("SELECT 1").fetchone() == (1,)
            super().insert(text)

    first, second = Rows(), Rows()
    for each in first, second, first:
        each.add.direct("a")
    assert (first.count.direct(), second.count.direct()) == (2, 1)


def test_forgotten_decorator_is_named():
    class Forgetful(Notes):
        def add_twice(self, text):
            self.insert(text * 2)

    with pytest.raises(sqlite3.ProgrammingError, match=r"@command or @query.*add the missing decorator"):
        Forgetful().add_twice("a")
    with pytest.raises(ConfigurationError, match="no method with @command"):
        type("Forgetful", (SqliteMachine,), {"add": Notes.insert})()


def test_rows_of_a_constructor_belong_in_tables():
    class Early(Notes):
        def __init__(self):
            self.insert("a")

    with pytest.raises(sqlite3.ProgrammingError, match="first rows into `tables`"):
        Early()

    class Filled(Notes):
        tables = f"{Notes.tables}; INSERT INTO notes VALUES ('first')"

        def __init__(self):
            self.count.direct()

    with Service(machine=(notes := Filled())).testing():
        assert notes.count.wait() == 1


class Seeded(Notes):
    def __init__(self):
        self.add.direct("reaches no node")


def seeded_by_its_module():
    (notes := Notes()).add.direct("reaches no node")
    return notes


@pytest.mark.parametrize("make", [Seeded, seeded_by_its_module])
def test_rows_that_would_reach_no_node_are_refused(make, tmp_path):
    with pytest.raises(ConfigurationError, match="first rows in `tables`"), node_of(make(), tmp_path):
        pass
    assert not list(tmp_path.rglob("state.sqlite"))
    for given in make(), Seeded:
        with (
            pytest.raises(ConfigurationError, match="first rows in `tables`"),
            Service(machine=given).testing(),
        ):
            pass


def test_context_says_what_a_sqlite_method_uses_instead():
    class Timed(Notes):
        def insert(self, text):
            Context(self)

    with Service(machine=(notes := Timed())).testing(), pytest.raises(ConfigurationError, match="the clock"):
        notes.add.wait("a")


# -- statements of the manual


def test_mock_must_patch_the_class():
    with Service(machine=(notes := Notes())).testing():
        for target, count in (Notes, 0), (notes, 1):
            with mock.patch.object(target, "insert"):
                notes.add.wait("a")
            assert notes.count.wait() == count


def test_results_are_decoded_by_their_annotation():
    class Results(Notes):
        @query
        def row(self) -> tuple[Decimal, datetime, datetime]:
            zoned = datetime(2030, 1, 1, 11, tzinfo=timezone(timedelta(hours=1)))
            return *self.db.execute("SELECT '12.50', CURRENT_TIMESTAMP").fetchone(), zoned

        @query
        def total(self) -> int:
            return self.db.execute("SELECT sum(text) FROM notes").fetchone()[0]

        @query
        def flags(self) -> list[bool]:
            return [1]

    with Service(machine=(results := Results())).testing():
        price, now, zoned = results.row.wait()
        assert (price, now.tzinfo, zoned.hour, zoned.tzinfo) == (Decimal("12.50"), None, 10, UTC)
        assert results.total.wait() is None
        with pytest.raises(ConfigurationError, match="cannot be sent as"):
            results.flags.wait()


@pytest.mark.slow
def test_flask_view_and_sql_commands_of_the_guide(tmp_path):
    page = guide("sqlite")
    (tmp_path / "store.py").write_text(block(page, "python", "class Library").partition("with ")[0])
    (tmp_path / "web.py").write_text(block(page, "py", "Flask"))
    post = "from web import app; print(app.test_client().post('/books', data={'title': ' Emma'}).status)"
    titles = "from store import library; print(library.titles.wait())"
    steps = f'python -c "{post}"', block(page, "sh", "totora sql"), f'python -c "{titles}"'
    (tmp_path / "steps.sh").write_text("\n".join(("flask --app web routes", *steps)))
    (start,) = re.findall(r"`(totora run .* --) flask --app web run`", page)
    with Terminal(tmp_path) as terminal:
        lines = terminal.run(f"{start} sh -e steps.sh").splitlines()
    assert {"200 OK", "['Emma']"} <= set(lines)
