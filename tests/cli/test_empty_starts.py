"""Slips on the way from a SQLite file to a node, each of which would give an empty database that looks healthy."""

import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.sqlite.existing import SIMPLE, execute, totora
from totora.cli.commands import run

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
def test_dev_does_not_ignore_a_restored_node():
    assert restore("app.db", "data").exit_code == 0
    before = os.listdir("data")
    refused = totora("run", SERVICE, "--dev", "--data", "data")
    assert (refused.exit_code, os.listdir("data")) == (1, before)
    assert refused.stderr.endswith("away, and restore with --data data/dev\n")
    os.rename("data", "former")
    assert restore("app.db", "data/dev").exit_code == 0
    assert run._dev_directory(Path("data")) == "data/dev"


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
