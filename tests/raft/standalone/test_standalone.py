"""Runs programs in which `totora.classes`, `totora.objects` and `totora.etcd` cannot be imported."""

import signal
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import environment
from tests.machinery.programs import Program
from tests.sqlite.existing import execute, select
from tests.sqlite.shop import Ledger
from totora import Client
from totora.types import format_address

pytestmark = pytest.mark.slow


def start(*words):
    variables = environment(PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", PYTEST_ADDOPTS="")
    return Program(["-m", f"{__package__}.import_hook", *map(str, words)], variables, is_new=True)


def finish(program):
    """Return the exit code and all output."""
    try:
        output = b"".join(program.communicate(timeout=4 * HANG_S)).decode()
        return program.wait(), output
    finally:
        if program.poll() is None:
            program.kill()


def test_clusters_and_tools(tmp_path):
    # The configuration and the fixtures of this suite import classes.
    (config := tmp_path / "pytest.ini").touch()
    options = "-c", config, "--noconftest", "--basetemp", tmp_path / "tests", "--tb=short"
    cases = Path(__file__).with_name("cases.py")
    with start("pytest", cases, "-p", "totora.sim.pytest_plugin", *options) as program:
        code, output = finish(program)
    assert code == 0, output


def test_node_command(tmp_path):
    addresses = free_addresses(2)
    nodes, http = f"1={format_address(addresses[1])}", format_address(addresses[2])
    with start("totora", "node", "--id", 1, "--nodes", nodes, "--data", tmp_path, "--http", http) as node:
        try:
            with Client(nodes, entry_type=str) as client:
                assert client.wait(lambda: client.propose("first", timeout_s=HANG_S)).value == "first"
        finally:
            node.send_signal(signal.SIGTERM)
            code, output = finish(node)
            assert code == 0, output


def test_hook_stops_a_command_that_needs_objects():
    with start("totora", "kv", "--help") as program:
        code, output = finish(program)
    assert code != 0
    assert "it tried to import ['totora.objects']" in output


def test_sqlite_file_is_adopted_and_exported(tmp_path):
    file = execute(tmp_path / "old.db", Ledger.tables + "; INSERT INTO rows VALUES (7, 'a')")
    restore = (
        "restore",
        file,
        "--objects",
        "tests.sqlite.shop:Ledger",
        "--id",
        1,
        "--address",
        "127.0.0.1:1",
        "--write",
    )
    for words in restore, ("export", "--sqlite", tmp_path / "new.db"):
        with start("totora", *words, "--data", tmp_path / "data") as program:
            code, output = finish(program)
        assert code == 0, output
    assert select(tmp_path / "new.db", "SELECT * FROM rows") == [(7, "a")]
