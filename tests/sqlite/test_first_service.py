"""Ordinary Python in a class with methods behaves in a test as on a cluster, or gets a message that says why not."""

import re
import sqlite3
import warnings
from collections import UserDict
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from functools import cached_property
from unittest import mock

import pytest

from support.waiting import eventually_in_thread
from tests.machinery.pages import Terminal, block, guide
from totora import ConfigurationError, Context, Node, Service, SqliteMachine, command, query
from totora.sim import Cluster
from totora.sqlite import SqlDatabase

each_filter = pytest.mark.parametrize("action", ["always", "error"])


@contextmanager
def shown(action="always"):
    """Collect the warnings that are shown under a filter with this action."""
    with warnings.catch_warnings(record=True) as found:
        warnings.simplefilter(action, RuntimeWarning)
        yield found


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


# -- attributes


def changing(first, change):
    def initialize(self):
        self.cache = first()

    def insert(self, text):
        change(self)
        Notes.insert(self, text)

    return type("Cached", (Notes,), {"__init__": initialize, "insert": insert})()


CHANGES = {
    "assignment": (int, lambda self: setattr(self, "cache", self.cache + 1)),
    "reset": (dict, lambda self: setattr(self, "cache", None)),
    "deletion": (dict, lambda self: vars(self).pop("cache", None)),
    "new item": (list, lambda self: self.cache.append(1)),
    "removed item": (lambda: {"pear": 1}, lambda self: self.cache.clear()),
    "replaced item": (lambda: {"pear": 1}, lambda self: self.cache.update(pear=2)),
    "other mapping": (UserDict, lambda self: self.cache.update(pear=2)),
    "second assignment": (lambda: None, lambda self: setattr(self, "cache", object())),
}


@each_filter
@pytest.mark.parametrize(("first", "change"), CHANGES.values(), ids=CHANGES)
def test_changed_attribute_is_reported_and_fails_no_command(first, change, action):
    notes = changing(first, change)
    with shown(action) as found, Service(machine=notes).testing():
        for text in "abc":
            notes.add.wait(text)
        assert notes.count.wait() == 3
    (text,) = {str(each.message) for each in found if each.category is RuntimeWarning}
    assert text.startswith("Cached.add changes self.cache only at the leader")


def test_changed_collection_of_the_class_is_reported():
    notes = type(
        "Cached", (Notes,), {"cache": {}, "insert": lambda self, text: self.cache.update({text: 1})}
    )()
    with shown() as found, Service(machine=notes).testing():
        notes.add.wait("a")
    assert ["self.cache" in str(each.message) for each in found] == [True]


def test_default_filter_shows_a_changed_attribute_once():
    notes = changing(*CHANGES["assignment"])
    with shown("default") as found, Service(machine=notes).testing():
        for text in "abc":
            notes.add.wait(text)
    assert len(found) == 1


def test_changed_attribute_of_a_failing_command_is_reported():
    def fail(self):
        self.cache += 1
        raise KeyError("pear")

    notes = changing(int, fail)
    with shown() as found, Service(machine=notes).testing(), pytest.raises(KeyError):
        notes.add.wait("a")
    assert len(found) == 1


def test_real_node_does_not_check_attributes(tmp_path):
    notes = changing(*CHANGES["assignment"])
    with shown() as found, node_of(notes, tmp_path):
        notes.add.wait("a")
    assert (found, notes.cache) == ([], 1)


def test_constants_and_connections_are_not_reported():
    class Unreadable(list):
        def __len__(self):
            raise OSError

        def __deepcopy__(self, memo):
            return self

    class Constant(Notes):
        def __init__(self):
            self.rates, self.unreadable, self.loaded = {"pear": [1]}, Unreadable(), None

        @cached_property
        def pattern(self):
            return re.compile("[a-z]")

        def insert(self, text):
            self.loaded = self.loaded or self.pattern.match(text)
            self.count.direct()
            super().insert(text)

    notes = Constant()
    with shown() as found, Service(machine=notes).testing():
        for text in "ab":
            notes.add.wait(text)
            with notes.connect() as db:
                db.execute("INSERT INTO notes VALUES ('c')")
            db.close()
        assert notes.count.wait() == 4
    assert found == []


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
    "own tables beside a mixin": (
        (Users, SqlDatabase),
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
    "mixin without scripts": ((Users, type("Plain", (), {"tables": ("a",), "migrations": None})), {}, []),
}


@each_filter
@pytest.mark.parametrize(("bases", "members", "hidden"), LAYOUTS.values(), ids=LAYOUTS)
def test_script_that_never_runs_is_reported(bases, members, hidden, action):
    with shown(action) as found:
        type("Store", bases, members)
    assert [re.match(r"Store never runs (.+?):", str(each.message))[1] for each in found] == hidden
    assert all(each.filename == __file__ for each in found)


@pytest.mark.slow
def test_advice_for_a_hidden_script_suits_an_existing_cluster(tmp_path):
    with pytest.warns(RuntimeWarning, match="add it to Store.migrations under a new version"):
        first = type("Store", (Users, Invoices), BOTH)()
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
            self.add.direct("reaches no node")

    with Service(machine=(notes := Filled())).testing():
        assert notes.count.wait() == 1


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
