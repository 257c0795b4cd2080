"""No name that a subclass may use loses a write, whether it extends its base or has that name by accident."""

import sqlite3
from contextlib import closing, contextmanager, suppress
from unittest import mock

import pytest

from totora import CommandFailed, ConfigurationError, Node, RaftError, Service, SqliteMachine, command, query
from totora.errors import LocalFailure
from totora.sim import Cluster
from totora.sqlite import SqlDatabase
from totora.sqlite.store import Store
from totora.state.stored.hooks import HOOKS

TABLES = "CREATE TABLE notes (text)"


def add(self, text: str) -> None:
    self.db.execute("INSERT INTO notes VALUES (?)", (text,))


def texts(self, _: None = None) -> str:
    return "".join(text for (text,) in self.db.execute("SELECT text FROM notes ORDER BY rowid"))


def class_with(kind, **members):
    base = SqlDatabase if kind == "database" else SqliteMachine
    calls = (
        {"apply": add, "query": texts} if kind == "apply" else {"add": command(add), "texts": query(texts)}
    )
    return type("Notes", (base,), {"tables": TABLES, **calls, **members})


def run_twice(notes, directory, acknowledged):
    """Write before and after a restart, and check that each read has all acknowledged writes."""
    for letters in "ab", "cd":
        machine = notes()
        with Node(
            1, {1: ("127.0.0.1", 1)}, bind=("127.0.0.1", 0), machine=machine, data_dir=directory
        ) as node:
            for letter in letters:
                if hasattr(machine, "add"):
                    machine.add.wait(letter)
                    acknowledged.append(letter)
                    found = machine.texts.wait()
                else:
                    node.wait(node.apply, letter)
                    acknowledged.append(letter)
                    found = node.wait(node.query, None)
                assert found == "".join(acknowledged)


@contextmanager
def yields_cursor(self):
    with closing(self.db.cursor()) as cursor:
        yield cursor


@contextmanager
def undoes_block(self):
    with self.db:
        yield


HELPERS = {
    "does nothing": lambda self: None,
    "takes an argument": lambda self, name: None,
    "takes a text": lambda self, name: name.strip(),
    "executes SQL": lambda self, name="": self.db.execute("SELECT 1"),
    "yields a cursor": yields_cursor,
    "undoes a block": undoes_block,
}
KINDS = "methods", "database", "apply"
NAMES = sorted({*(name for name in dir(SqlDatabase) if name[0] != "_"), *HOOKS, "db", "apply", "query"})
CLASHES = [
    (kind, name, helper)
    for kind in KINDS
    for name in NAMES
    if kind != "apply" or name not in ("apply", "query")
    # The form of a helper matters only if the node calls it.
    for helper in (HELPERS if name in ("open", "close", "transaction") else ["does nothing"])
]


def explanation(error):
    causes = [error, *filter(None, [error.__cause__])]
    return " ".join(text for each in causes for text in (str(each), *getattr(each, "__notes__", ())))


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "name", "helper"), CLASHES)
def test_accidental_helper_keeps_all_writes_or_is_named(kind, name, helper, tmp_path, caplog, request):
    if name == "close":
        request.getfixturevalue("unclosed_databases")
    acknowledged, problem = [], None
    try:
        run_twice(class_with(kind, **{name: HELPERS[helper]}), tmp_path, acknowledged)
    except AssertionError:
        raise
    except Exception as error:
        problem = explanation(error) + caplog.text
    if problem is None:
        assert acknowledged == list("abcd")
    else:
        # A traceback in the log shows the node's own calls of these names, so its lines do not count.
        said = " ".join(line for line in problem.splitlines() if not line.startswith(" "))
        assert f"Notes.{name}" in said or f"{name}()" in said
    if acknowledged:
        # The data is intact, so the class works once its helper has another name.
        # That uncovers the inherited `transact_sql`, which is then a new command.
        options = {"since": 2} if (kind, name) == ("database", "transact_sql") else {}
        run_twice(type("Notes", (class_with(kind),), {}, **options), tmp_path, acknowledged)


@pytest.mark.parametrize("kind", ["methods", "database"])
def test_helper_named_transaction_is_committed_by_the_node(kind, tmp_path):
    acknowledged = []
    run_twice(class_with(kind, transaction=yields_cursor), tmp_path, acknowledged)
    assert acknowledged == list("abcd")


def test_apply_keeps_failing_beside_a_helper_named_transaction(tmp_path):
    """Its entries have failed with earlier releases, so a replay must not execute them."""
    machine = class_with("apply", transaction=yields_cursor)()
    with Node(1, {1: ("127.0.0.1", 1)}, bind=("127.0.0.1", 0), machine=machine, data_dir=tmp_path) as node:
        with pytest.raises(CommandFailed, match=r"runs within transaction\(\)"):
            node.wait(node.apply, "a")
        assert node.wait(node.query, None) == ""


@pytest.mark.slow
def test_helper_named_transaction_keeps_the_writes_of_all_nodes():
    notes = class_with("database", transaction=yields_cursor)
    with Cluster(3, machine=notes, seed=1) as cluster:
        own = cluster.start().attach(notes())
        for letter in "abc":
            own.add.wait(letter)
            cluster.restart(cluster.leader()).settle()
        for id in cluster.ids:
            cluster.transfer(id)
            assert own.texts.wait() == "abc"


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_correct_overrides_run_once_for_each_start_and_commit(kind, tmp_path):
    calls = []

    class Notes(class_with(kind)):
        migrations = {2: "CREATE INDEX texts ON notes (text)"}  # noqa: RUF012
        query_threads = 2

        def open(self, directory):
            calls.append("open")
            super().open(directory)

        def close(self):
            super().close()
            calls.append("close")

        @contextmanager
        def transaction(self):
            with super().transaction():
                yield
            calls.append("commit")

    run_twice(Notes, tmp_path, [])
    assert calls == ["open", "commit", "commit", "close"] * 2


@pytest.mark.parametrize(("kind", "calls_base"), [*((kind, True) for kind in KINDS), ("methods", False)])
def test_failed_commit_is_not_acknowledged_although_an_override_hides_it(
    kind, calls_base, tmp_path, monkeypatch
):
    @contextmanager
    def transaction(self):
        with suppress(Exception), SqliteMachine.transaction(self) if calls_base else yields_cursor(self):
            yield

    def fail_commit(store, sql, execute=Store._execute):
        if sql == "COMMIT" and store._last_index is not None:
            raise LocalFailure("the disk has failed")
        execute(store, sql)

    monkeypatch.setattr(Store, "_execute", fail_commit)
    acknowledged = []
    with pytest.raises(RaftError):
        run_twice(class_with(kind, transaction=transaction), tmp_path, acknowledged)
    assert acknowledged == []


def test_command_cannot_enter_the_transaction_of_the_node():
    class Notes(class_with("methods")):
        @command
        def add_in_block(self, text: str) -> None:
            with self.transaction():
                self.add.direct(text)

    with Cluster(1, machine=Notes, seed=1) as cluster:
        notes = cluster.start().attach(Notes())
        with pytest.raises(ConfigurationError, match=r"transaction\(\).*with self.db:"):
            notes.add_in_block.wait("a")
        notes.add.wait("b")
        assert notes.texts.wait() == "b"


def test_transaction_in_apply_fails_only_that_command():
    class Notes(SqliteMachine):
        tables = TABLES
        query = texts

        def apply(self, text: str) -> None:
            add(self, text)
            if text == "a":
                with self.transaction():
                    add(self, text)

    with Cluster(1, machine=Notes, seed=1) as cluster:
        with pytest.raises(CommandFailed, match=r"transaction\(\).*with self.db:"):
            cluster.start().apply("a")
        cluster.apply("b")
        assert cluster.kill(1).start().query(None) == "b"


@pytest.mark.parametrize("method", ["__init__", "open"])
@pytest.mark.parametrize("kind", KINDS)
def test_assignment_to_db_is_named_in_a_test_and_at_a_node(kind, method, tmp_path):
    with closing(sqlite3.connect(":memory:")) as connection:

        def assign(self, *arguments):
            getattr(SqliteMachine, method)(self, *arguments)
            self.db = connection

        notes = class_with(kind, **{method: assign})
        with pytest.raises(ConfigurationError, match=r"^Notes assigns self\.db, .* another name"):
            run_twice(notes, tmp_path, [])
        with (
            pytest.raises(ConfigurationError, match=r"^Notes assigns self\.db"),
            Service(machine=notes()).testing(),
        ):
            pass


def test_attribute_named_apply_cannot_replace_the_writes(tmp_path):
    def assign(self):
        self.apply = lambda *_: None

    with pytest.raises(ConfigurationError, match=r"Notes assigns self\.apply"):
        run_twice(class_with("methods", __init__=assign), tmp_path, [])


def test_db_may_be_a_mock_in_a_unit_test():
    notes = class_with("apply")()
    notes.db = mock.Mock()
    notes.apply("a")
    notes.db.execute.assert_called_once()


@pytest.mark.parametrize("kind", KINDS)
def test_db_may_be_wrapped_by_a_proxy(kind, tmp_path):
    class Proxy:
        def __init__(self, db):
            self.wrapped = db

        def __getattr__(self, name):
            return getattr(self.wrapped, name)

    def wrap(self):
        self.db = Proxy(self.db)

    run_twice(class_with(kind, __init__=wrap), tmp_path, [])
    with Service(machine=class_with(kind, __init__=wrap)()).testing():
        pass
