"""Each piece of advice in docs/guide/sqlite.md works with the example of that page."""

import json
import re
import shutil
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from inspect import getdoc
from pathlib import Path
from textwrap import dedent, indent
from types import ModuleType
from unittest import mock
from urllib.request import ProxyHandler, build_opener
from uuid import UUID

import pydantic
import pytest

import totora
from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery.pages import ROOT, Terminal, block, guide, patched, write_files
from totora import ConfigurationError, InvalidRequest, NotYet, RaftError
from totora.sim import Cluster

pytestmark = pytest.mark.slow

PAGE = guide("sqlite")
METHODS_REFERENCE = (ROOT / "docs/reference/sqlite-machine.md").read_text()
CONNECTIONS_REFERENCE = (ROOT / "docs/reference/connections.md").read_text()
STORE = block(PAGE, "python", "class Library").partition("\nwith service.testing")[0]
TABLES = re.search(r'tables = "(.*)"', STORE)[1]
WITH_PRICE = patched(STORE, block(PAGE, "diff", "migrations"))
CALL = "totora call --timeout 60 --objects store:service"


def inline(words, page=PAGE):
    """The code within a sentence of the page that has these words."""
    (found,) = {each for each in re.findall(r"`([^`\n]+)`", page) if words in each}
    return found


def extended(members, source=STORE):
    """The example, with further members in its class."""
    return source.replace("\nlibrary = ", f"{indent(dedent(members), '    ')}\nlibrary = ")


@pytest.fixture
def load(monkeypatch):
    """A function that imports a text as the module `store`."""

    def imported(source=STORE):
        module = ModuleType("store")
        vars(module).update(sqlite3=sqlite3, datetime=datetime, Decimal=Decimal)
        monkeypatch.setitem(sys.modules, "store", module)
        exec(source, vars(module))  # noqa: S102
        return module

    return imported


class Project(Terminal):
    """A folder with `store.py`, and a shell that runs its node."""

    def __init__(self, folder):
        ((host, port),) = free_addresses(1).values()
        super().__init__(folder, TOTORA_NODES=f"1={host}:{port}", PYTHONDONTWRITEBYTECODE="1")
        self.store = folder / "store.py"

    def deploy(self, source, options=""):
        self.store.write_text(source)
        self.run('[ -z "$node" ] || { kill $node; wait $node; true; }')
        self.run(f"totora run store:service --id 1 --data data {options} 2>>events & node=$!")

    def titles(self):
        return json.loads(self.run(f"{CALL} titles"))


@pytest.fixture
def project(tmp_path):
    with Project(tmp_path) as project:
        yield project


def test_help_leads_to_an_example_that_runs(load, capsys):
    assert "help(totora.SqlDatabase)" in totora.__doc__
    load(dedent(re.search(r"\n\n( {4}from totora.*?)\n\n\S", getdoc(totora.SqlDatabase), re.DOTALL)[1]))
    assert capsys.readouterr().out == "['Emma']\n"


def test_exception_undoes_a_command_or_a_part_of_it(load):
    source = extended("""
        @command
        def fail(self) -> None:
            self.add.direct("undone")
            raise KeyError("mine")

        @command
        def undo_parts(self) -> list[str]:
            self.add.direct("kept")
            try:
                with self.db:
                    self.add.direct("in a block")
                    raise KeyError
            except KeyError:
                pass
            self.db.execute("SAVEPOINT part")
            self.add.direct("after a savepoint")
            self.db.execute("ROLLBACK TO part")
            return self.titles.direct()
    """)
    store = load(source)
    with store.service.testing():
        with pytest.raises(KeyError, match="mine"):
            store.library.fail.wait()
        assert store.library.undo_parts.wait() == store.library.titles.wait() == ["kept"]


def test_options_go_into_using(load):
    store = load()
    with store.service.testing():
        assert isinstance(eval(inline("using(timeout_s"), vars(store)), UUID)  # noqa: S307
        assert len({store.library.add.using(key="once").wait("Sanditon") for _ in range(2)}) == 1
        assert store.library.titles.wait() == ["Emma", "Sanditon"]


def test_mistakes_have_the_stated_effects(load):
    source = extended("""
        def __init__(self):
            self.count = 0

        @query
        def write(self) -> None:
            self.add.direct("Emma")

        @command
        def remember(self) -> None:
            self.count += 1

        def plain(self): ...
    """)
    store = load(source.replace("service = ", "library.add.direct('by the module')\nservice = "))
    with pytest.raises(ConfigurationError, match="first rows"), store.service.testing():
        pass
    store = load(source)
    with store.service.testing():
        with pytest.raises((RaftError, sqlite3.Error), match="query"):
            store.library.write.wait()
        with pytest.raises(AttributeError, match=inline("has no attribute")):
            store.library.plain.wait()
        with pytest.raises(InvalidRequest):
            store.library.add.wait("x" * 2**20)
        with pytest.raises(ConfigurationError, match="count"):
            store.library.remember.wait()
        assert store.library.titles.wait() == []


def test_results_are_decoded_by_their_annotation(load):
    source = extended("""
        @query
        def first(self) -> tuple[UUID, datetime, Decimal, bool]:
            *row, has_title = self.db.execute("SELECT id, added, '1.50', title > '' FROM books").fetchone()
            return *row, bool(has_title)

        @query
        def rows(self) -> list[dict[str, str]]:
            cursor = self.db.execute("SELECT title FROM books")
            cursor.row_factory = sqlite3.Row
            return [dict(row) for row in cursor]

        @query
        def times(self, given: datetime | None = None) -> tuple[datetime, datetime]:
            (text,) = self.db.execute("SELECT '2027-01-31 14:05:00+02:00'").fetchone()
            return datetime.fromisoformat(text), text
    """)
    store, offset = load(source), timedelta(hours=2)
    with store.service.testing():
        id = store.library.add.wait("Emma")
        found, added, price, has_title = store.library.first.wait()
        assert (found, added.tzinfo, price, has_title) == (id, None, Decimal("1.50"), True)
        assert store.library.rows.wait() == [{"title": "Emma"}]
        made, stored = store.library.times.wait()
        assert (made.tzinfo, stored.utcoffset()) == (UTC, offset)
        with pytest.raises(InvalidRequest, match="would arrive in UTC"):
            store.library.times.wait(stored)


def test_time_with_an_offset_is_converted_to_utc(load):
    source = extended("""
        @command
        def lend(self, title: str, due: datetime) -> str:
            return due.isoformat()

        @command
        def record(self, loan: Loan) -> str:
            return loan.due.isoformat()
    """)
    store = load(block(PAGE, "py", "pydantic") + source)
    *setup, call = block(PAGE, "py", "fromisoformat").splitlines()
    exec("\n".join(setup), vars(store))  # noqa: S102
    with store.service.testing():
        assert eval(call, vars(store)) == "2027-01-31T09:00:00+00:00"  # noqa: S307
        with pytest.raises(InvalidRequest, match="astimezone"):
            store.library.lend.wait("Emma", store.due)
        loan = store.Loan(title="Emma", due="2027-01-31T10:00+01:00")
        assert store.library.record.wait(loan) == "2027-01-31T09:00:00+00:00"
    with pytest.raises(pydantic.ValidationError, match="timezone"):
        store.Loan(title="Emma", due="2027-01-31T10:00")


def test_caller_waits_for_a_book(load):
    store = load(extended(block(PAGE, "py", "raise NotYet")) + block(PAGE, "py", "except NotYet"))
    with store.service.testing(), ThreadPoolExecutor(1) as pool:
        assert store.wait_for_book("Sanditon", 0.5) is None
        with mock.patch.object(store, "NotYet", wraps=NotYet) as refusal:
            waiting = pool.submit(store.wait_for_book, "Sanditon", HANG_S)
            eventually_in_thread("the query has found no book", lambda: refusal.called)
            store.library.add.wait("Emma")
            eventually_in_thread("the query has run again", lambda: refusal.call_count > 1)
            assert not waiting.done()
            id = store.library.add.wait("Sanditon")
            assert waiting.result(HANG_S) == id


def test_first_rows_are_in_tables(load):
    insert = " ".join(block(PAGE, "sql", "INSERT INTO books").split())
    store = load(STORE.replace(TABLES, f"{TABLES}; {insert}"))
    with store.service.testing():
        assert store.library.titles.wait() == ["Emma"]


def test_writes_with_an_order_and_reads_with_a_limit(load):
    source = extended("""
        @command
        def copy_first(self) -> str:
            (title,) = self.db.execute("SELECT title FROM books ORDER BY title LIMIT 1").fetchone()
            self.db.execute("INSERT INTO books (id, title) SELECT 'copy', title FROM books ORDER BY title LIMIT 1")
            return title
    """)
    store = load(source)
    with store.service.testing():
        for title in "Sanditon", "Emma":
            store.library.add.wait(title)
        assert store.library.copy_first.wait() == "Emma"
        assert store.library.titles.wait() == ["Sanditon", "Emma", "Emma"]


def test_flask_calls_the_methods(tmp_path):
    write_files(tmp_path, "sqlite")
    (tmp_path / "store.py").write_text(STORE)
    ((host, port),) = free_addresses(1).values()
    with Terminal(tmp_path, FLASK_RUN_HOST=host, FLASK_RUN_PORT=str(port)) as terminal:
        terminal.run(f"touch out; {inline('flask --app')} >out 2>&1 &")
        eventually_in_thread("Flask listens", lambda: "Running on" in (tmp_path / "out").read_text())
        with build_opener(ProxyHandler({})).open(
            f"http://{host}:{port}/books", b"title=Emma", HANG_S
        ) as answer:
            assert UUID(json.load(answer)["id"])


def test_connection_reads_on_the_host_of_its_node(tmp_path):
    (tmp_path / "store.py").write_text(STORE)
    (tmp_path / "read.py").write_text(f"""
import os, time, urllib.request
from store import library
library.add.using(timeout_s=60).wait("Emma")
db, opener = {inline("read=")}, urllib.request.build_opener(urllib.request.ProxyHandler({{}}))
def confirmations():
    lines = opener.open(f"http://{{os.environ['MONITOR']}}/metrics").read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("totora_local_confirmations_total"))
while not confirmations():
    assert db.execute("SELECT title FROM books").fetchall() == [("Emma",)]
    time.sleep(0.05)
""")
    node, monitor = (f"{host}:{port}" for host, port in free_addresses(2).values())
    with Terminal(tmp_path, TOTORA_NODES=f"1={node}", MONITOR=monitor) as terminal:
        terminal.run(f"totora run store:service --id 1 --data data --http {monitor} -- python read.py")


def test_rows_are_corrected_after_a_switch_from_the_base_class(project, tmp_path):
    commands = block(PAGE, "sh", "totora sql")
    base = STORE.replace("from totora import ", "import totora\nfrom totora import ")
    project.deploy(
        base.replace("(SqlDatabase)", f"({inline('totora.SqliteMachine', CONNECTIONS_REFERENCE)})")
    )
    project.run(f"{CALL} add ' Emma '")
    assert project.attempt(commands)[0] != 0
    project.run(f"{inline('totora export', CONNECTIONS_REFERENCE)} plain.db")
    with closing(sqlite3.connect(tmp_path / "plain.db")) as db:
        assert db.execute("SELECT title FROM books").fetchall() == [(" Emma ",)]

    project.deploy(
        STORE.replace("class Library(SqlDatabase)", inline("SqlDatabase, since=2", CONNECTIONS_REFERENCE))
    )
    project.run("totora finalize --timeout 60")
    assert "Emma" in project.run(commands)
    assert project.titles() == ["Emma"]


def test_tables_change_in_two_deploys(project):
    with_code = extended(
        f"""
        @command
        def edit(self, title: str, price: int | None = None) -> int:
            self.db.execute("UPDATE books {inline("coalesce")}, title = :title", locals())
            return self.db.execute("SELECT price FROM books").fetchone()[0]
        """,
        WITH_PRICE,
    )
    project.deploy(STORE)
    project.run(f"{CALL} add Emma")
    project.store.write_text(WITH_PRICE)
    project.run(block(guide("move-sqlite"), "sh", "check-upgrade"))
    project.deploy(WITH_PRICE, "--hold")
    project.run("totora finalize --timeout 60")
    project.deploy(with_code, "--hold")
    assert [project.run(f"{CALL} edit {words}") for words in ("Emma", "Emma 7", "Ema")] == [
        "100\n",
        "7\n",
        "7\n",
    ]
    project.deploy(WITH_PRICE, "--hold")
    assert project.titles() == ["Ema"]


def test_migrations_replace_a_table_and_drop_a_column(load):
    replace = (
        "CREATE TABLE new_books (id PRIMARY KEY, title NOT NULL, added DEFAULT CURRENT_TIMESTAMP);"
        "INSERT INTO new_books SELECT id, title, added FROM books ORDER BY id;"
        "DROP TABLE books; ALTER TABLE new_books RENAME TO books"
    )
    migrations = {2: replace, 3: "ALTER TABLE books DROP COLUMN added"}
    release = load().Library
    with Cluster(3, machine=lambda: release()).start() as cluster:  # noqa: PLW0108
        cluster.attach(release()).add.wait("Emma")
        release = load(extended(f"\nmigrations = {migrations}\n")).Library
        for id in cluster.ids:
            cluster.restart(id).settle()
        cluster.expect(lambda: cluster.machine(cluster.leader()).version == 3)
        cluster.attach(release()).add.wait("Sanditon")
        assert cluster.attach(release()).titles.wait() == ["Emma", "Sanditon"]


def test_script_that_has_run_cannot_be_edited(load, tmp_path):
    nodes = free_addresses(1)
    store = load()
    with totora.Node(1, nodes, machine=store.library, data_dir=tmp_path):
        store.library.add.using(timeout_s=HANG_S).wait("Emma")
    edited = load(STORE.replace("title, added", "title, author, added"))
    with (
        pytest.raises(ConfigurationError, match="tables"),
        totora.Node(1, nodes, machine=edited.library, data_dir=tmp_path),
    ):
        pass


def test_alembic_changes_the_tables_in_a_deploy_and_in_a_test(project, tmp_path):
    shutil.copytree(
        ROOT / "examples/tickets", tmp_path, ignore=shutil.ignore_patterns("versions"), dirs_exist_ok=True
    )
    Path(tmp_path, "migrations/versions").mkdir()
    Path(tmp_path, "migrations/versions/first.py").write_text(
        f"from alembic import op\nrevision, down_revision = '1', None\ndef upgrade(): op.execute({TABLES!r})"
    )
    Path(tmp_path, "unit.py").write_text("""
from alembic import command, config
from store import library, service
with service.testing():
    command.upgrade(config.Config("alembic.ini"), "head")
    library.add.wait("Sanditon")
    print(library.titles.wait())
""")
    project.deploy(re.sub(" +tables = .*\n", "", STORE))
    project.run(f"export DATABASE_URL={inline('///store', CONNECTIONS_REFERENCE)}")
    project.run(
        f"totora sql --objects store:service --timeout 60 'SELECT 1' && alembic upgrade head && {CALL} add Emma"
    )
    assert project.titles() == ["Emma"]
    assert "['Sanditon']" in project.run("python unit.py")


def test_mock_patches_the_class(load):
    store = load(extended("\ndef helper(self): ...\n").replace("id = uuid4()", "id = self.helper()"))
    with store.service.testing(), eval(inline("mock.patch"), {"mock": mock} | vars(store)) as helper:  # noqa: S307
        helper.return_value = UUID(int=7)
        assert store.library.add.wait("Emma") == UUID(int=7)


def test_simulator_survives_a_fault(load):
    exec(block(PAGE, "py", "cluster.kill"), vars(load()))  # noqa: S102


def test_simulator_plays_a_deploy(load, monkeypatch):
    old, new = load(), load(STORE.replace("title: str)", "title: str, note: str | None = None)"))
    monkeypatch.setitem(sys.modules, "old", old)
    monkeypatch.setitem(sys.modules, "new", new)
    example = block(METHODS_REFERENCE, "py", "cluster.restart")
    assert '"Sanditon")' in example
    exec(example.replace('"Sanditon")', '"Sanditon", "unfinished")'), {})  # noqa: S102
