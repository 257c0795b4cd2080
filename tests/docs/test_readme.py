"""A newcomer who types what the README shows gets what it says, on one node and on three."""

import sqlite3
from contextlib import closing

import pytest

from tests.machinery.pages import ROOT, Terminal, block, with_free_ports

pytestmark = pytest.mark.slow

README = (ROOT / "README.md").read_text()
LIBRARY = block(README, "python", "# library.py")


@pytest.fixture
def terminal(tmp_path):
    (tmp_path / "library.py").write_text(LIBRARY)
    (tmp_path / "visits.py").write_text(block(README, "py", "# visits.py"))
    with Terminal(tmp_path) as terminal:
        yield terminal


def last_comment(code):
    """The examples show the output of their last line in its comment."""
    return code.rpartition("# ")[2]


def start_three_nodes(terminal, service, query, preparation=""):
    """Wait until the nodes answer the query, which may take long on a busy host. Return the remaining commands."""
    start, end, remaining = with_free_ports(block(README, "sh", "export TOTORA_NODES")).partition("done\n")
    export, _, loop = start.partition("\n")
    terminal.run(f"{export}\n{preparation}\n" + loop.replace("library:service", service) + end)
    terminal.run(f"until {query}; do sleep 0.2; done")
    return remaining


@pytest.mark.required
def test_first_example_prints_what_it_shows(terminal):
    assert "`python library.py`" in README
    assert terminal.run("python library.py") == last_comment(LIBRARY)


def test_new_service_keeps_its_write_when_one_of_three_nodes_crashes(terminal):
    commands = start_three_nodes(terminal, "library:service", "totora call --objects library:service titles")
    assert last_comment(commands) in terminal.run(commands)


def test_existing_application_finds_its_rows_on_three_nodes(terminal, tmp_path):
    service = "totora.sqlite.default:service"
    assert f"`{service}`" in README
    with closing(sqlite3.connect(tmp_path / "app.db")) as db:
        db.executescript("CREATE TABLE visits (at); INSERT INTO visits VALUES ('yesterday')")
    start_three_nodes(terminal, service, "totora sql 'SELECT 1'", block(README, "sh", "totora restore"))
    assert [terminal.run("python visits.py") for _ in range(2)] == ["2\n", "3\n"]
