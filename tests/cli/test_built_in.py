"""No command needs --objects for the data of a built-in service, and none guesses for other data."""

import importlib
import json
import re
import socket
from contextlib import closing
from pathlib import Path

import click
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.machinery.nodes import QUICK
from tests.machinery.pages import Terminal, block, guide
from tests.sqlite.existing import select, totora
from totora import Node, command
from totora.cli.commands import totora as group
from totora.cli.etcd.served_objects import served_objects
from totora.objects import Batteries, Counter
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

SQL = "use totora sql"

COMMANDS = {
    "call": ("call kv.get a --nodes {nodes}", SQL, '"'),
    "check-upgrade": ("check-upgrade --data backup", "the program starts", "the program starts"),
    "export": ("export --sqlite out.db --force {source}", "exported", "exported"),
    "failed-timers": ("failed-timers --nodes {nodes}", SQL, ""),
    "import": ("import empty --nodes {nodes}", SQL, ""),
    "log": ("log {source}", "INSERT", "put"),
    "state": ("state {source}", SQL, "after entry"),
    "timers": ("timers --nodes {nodes}", SQL, ""),
    "undo": ("undo 1 --nodes {nodes}", SQL, ""),
}
"""The words, and a part of the output for SQL and for `totora serve`."""


class OwnDatabase(SqlDatabase):
    @command
    def clear(self) -> None: ...


class OwnTables(SqlDatabase):
    tables = "CREATE TABLE t (a)"


def outputs(nodes):
    listed = "1={}:{}".format(*nodes[1])
    Path("empty").touch()
    assert totora("backup", "backup", "--history", "--nodes", listed).exit_code == 0
    for name, (words, *_) in COMMANDS.items():
        for line in {
            words.format(nodes=listed, source=each) for each in ("--data backup", f"--nodes {listed}")
        }:
            yield name, totora(*line.split()).output


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_table_has_each_command_with_the_option():
    context = click.Context(group)
    commands = (group.get_command(context, name) for name in group.list_commands(context))
    found = {each.name for each in commands if any("--objects" in option.opts for option in each.params)}
    assert found == {*COMMANDS, "restore", "sql"}, "these two have the default database as their default"


@pytest.mark.parametrize("module", ["totora.sqlite.default", "totora.django"])
def test_database_needs_no_option(module):
    database, nodes = type(importlib.import_module(module).database)(), free_addresses(1)

    def check(*source):
        assert totora("export", "--sqlite", "out.db", "--force", "--at", index, *source).exit_code == 0
        assert select("out.db", "SELECT a FROM t") == [("--a",)]

    with Node(1, nodes, machine=database, data_dir="data", settings=QUICK) as node:
        with closing(database.connect(timeout=HANG_S)) as db:
            value = "LPAD('a', 3, '-')" if "django" in module else "'--a'"
            db.executescript(f"CREATE TABLE t (a); INSERT INTO t VALUES ({value})")
            index = node.status().applied_index
            db.executescript("DELETE FROM t")
        for name, output in outputs(nodes):
            assert COMMANDS[name][1] in output, name
            assert "--objects" not in output, name
        check("--nodes", "1={}:{}".format(*nodes[1]))
    check("--data", "backup")
    check("--data", "data")


def test_served_objects_need_no_option():
    objects, nodes = served_objects(), free_addresses(1)
    with Node(1, nodes, objects=objects, data_dir="data", settings=QUICK):
        assert totora("kv", "put", "a", "b", "--nodes", "1={}:{}".format(*nodes[1])).exit_code == 0
        for name, output in outputs(nodes):
            assert COMMANDS[name][2] in output, name
            assert "--objects" not in output, name


def test_silent_node_does_not_delay_the_recognition():
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        Node(
            2, nodes := {2: free_addresses(1)[1]}, machine=SqlDatabase(), settings=QUICK, data_dir=":memory:"
        ),
    ):
        listed = "1={}:{},2={}:{}".format(*silent.getsockname(), *nodes[2])
        assert SQL in totora("timers", "--nodes", listed, "--timeout", "86400").output


@pytest.mark.parametrize(
    "program",
    [
        lambda: {"machine": OwnDatabase()},
        lambda: {"machine": OwnTables()},
        lambda: {"objects": [Batteries(), Counter("own")]},
    ],
    ids=["methods", "tables", "objects"],
)
def test_program_that_extends_a_built_in_service_is_not_taken_for_it(program):
    with Node(1, nodes := free_addresses(1), data_dir="data", settings=QUICK, **program()):
        for name, output in outputs(nodes):
            is_refused = "Missing option '--objects'" in output or "has no replicated objects" in output
            assert is_refused or name in ("export", "log"), name


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_guide_gets_deleted_rows_back_and_keeps_later_writes(tmp_path, key):
    """The mistake ends a long transaction, which also changes a row. Without a key, two lost rows are equal."""
    page, database, nodes = guide("backup"), SqlDatabase(), free_addresses(1)
    with (
        Node(1, nodes, machine=database, data_dir="data", settings=QUICK),
        closing(database.connect(timeout=HANG_S)) as db,
        Terminal(
            tmp_path, TOTORA_NODES="1={}:{}".format(*nodes[1]), SERVICE="totora.sqlite.default:service"
        ) as terminal,
    ):
        db.executescript(f"""
            CREATE TABLE bookings (id INTEGER {key}, guest);
            INSERT INTO bookings VALUES (NULL, 'O''Hara'), (NULL, x'ff'), (NULL, x'ff'), (4, 'Ann'), (5, 'Bob');
            BEGIN; {"UPDATE bookings SET guest = NULL WHERE id = 5;" * 30}
            delete FROM "bookings" WHERE rowid < 4; COMMIT;
            DROP TABLE IF EXISTS other; UPDATE bookings SET guest = 'Anna' WHERE id = 4;
            INSERT INTO bookings VALUES (6, 'Eve'); ALTER TABLE bookings ADD hall;
        """)
        index = json.loads(terminal.run(block(page, "sh", "totora log")).splitlines()[-1])["index"]
        terminal.run(
            block(page, "sh", "--at 1203").replace("1203", str(index - 1)).replace("1204", str(index))
        )
        commands = block(page, "sh", "rows.sql").replace("*", "*" if key else "rowid, *")
        assert "UNIQUE" in terminal.run(f"{commands.rstrip()} 2>&1 || true")
        edited = "UPDATE bookings SET guest = 'Bob' WHERE id = 5;"
        Path("rows.sql").write_text(re.sub(r".*'Bob'.*", edited, Path("rows.sql").read_text()))
        terminal.run(commands.splitlines()[-1])
        terminal.run(re.search(r"`(totora sql .*foreign_key_check.*?)`", page)[1])
        guests = [guest for (guest,) in db.execute("SELECT guest FROM bookings ORDER BY guest")]
        assert guests == ["Anna", "Bob", "Eve", "O'Hara", b"\xff", b"\xff"]
