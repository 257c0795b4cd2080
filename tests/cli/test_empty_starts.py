"""Slips on the way from a SQLite file to a node, each of which would give an empty database that looks healthy."""

import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from support.ports import free_addresses
from tests.machinery.nodes import QUICK
from tests.sqlite.existing import SIMPLE, execute, totora
from totora import Node
from totora.cli.commands import run
from totora.sqlite import SqlDatabase

SERVICE = "totora.sqlite.default:service"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    execute("app.db", SIMPLE)


def restore(file, data):
    return totora("restore", file, "--data", data, "--id", 1, "--address", "127.0.0.1:1", "--write")


@pytest.mark.parametrize(
    "words",
    [
        ("restore", "app.db", "--id", 1, "--address", "127.0.0.1:1", "--write"),
        ("restore", "app.db"),
        ("run", SERVICE, "--dev"),
        ("run", SERVICE),
        ("serve",),
        ("node",),
    ],
)
def test_empty_path_is_not_the_current_directory(words):
    refused = totora(*words, "--data", "")
    assert (refused.exit_code, os.listdir()) == (2, ["app.db"])
    assert "the path is empty" in refused.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "own"), [(("--dev", "--data", "data"), "data/dev"), (("--data", "data/inner"), "data/inner")]
)
def test_restored_node_is_not_ignored(options, own):
    assert restore("app.db", "data").exit_code == 0
    before = os.listdir("data")
    refused = totora("run", SERVICE, *options)
    assert (refused.exit_code, os.listdir("data")) == (1, before)
    assert refused.stderr.endswith(f"away, and restore with --data {own}\n")
    os.rename("data", "former")
    assert restore("app.db", own).exit_code == 0
    run._require_no_node_above(Path(own))


@pytest.mark.slow
@pytest.mark.parametrize("has_run", [False, True])
def test_layout_that_has_worked_before_only_gets_a_warning(has_run, capsys):
    assert restore("app.db", "data").exit_code == 0
    run._require_no_node_above(Path("data/."))
    assert not capsys.readouterr().err
    if has_run:
        with Node(1, free_addresses(1), machine=SqlDatabase(), data_dir="data", settings=QUICK):
            pass
    else:
        assert restore("app.db", "data/dev").exit_code == 0
    run._require_no_node_above(Path("data/dev"))
    assert "warning: this node uses data/dev, and not the data" in capsys.readouterr().err


def test_file_that_was_copied_without_its_wal_is_refused():
    with closing(sqlite3.connect("live.db")) as db:
        db.executescript("PRAGMA journal_mode = WAL;" + SIMPLE)
        shutil.copy("live.db", "copy.db")
    refused = restore("copy.db", "data")
    assert (refused.exit_code, os.path.exists("data")) == (1, False)
    assert "that any copy.db-wal was copied" in refused.stdout


@pytest.mark.slow
def test_file_without_rows_gets_a_warning():
    restored = restore(execute("new.db", "CREATE TABLE t (a)"), "data")
    assert restored.exit_code == 0
    assert "warning: new.db has no rows" in restored.stderr
    assert "warning" not in restore("app.db", "other").output


def test_file_that_sqlite_has_created_for_a_wrong_name_is_refused():
    sqlite3.connect("ap.db").close()
    assert (restore("ap.db", "data").exit_code, os.path.exists("data")) == (1, False)
