"""`--supervised`: a service manager gives a node up only for a wrong configuration."""

import errno
import socket
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import started, totora
from totora import ConfigurationError, StorageError
from totora.aio.server.replica.opening import cannot_listen
from totora.cli.support.exits import MISCONFIGURED
from totora.cli.support.supervised import is_permanent
from totora.types import format_address

pytestmark = pytest.mark.ci

STATE = "from totora import Service\nfrom totora.objects import Counter\nservice = Service(Counter())"


@pytest.fixture
def address():
    return free_addresses(1)[1]


@pytest.fixture
def node(address, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    (tmp_path / "state.py").write_text(STATE)
    (tmp_path / "waiting.py").write_text("raise RuntimeError('the database is starting')")
    return "--id", "1", "--nodes", f"1={format_address(address)}", "--data", tmp_path / "data"


@pytest.mark.parametrize(
    ("words", "plain_code"),
    [
        ("serve --misspelt", 2),
        ("serve --expect 3", 2),
        ("serve --tls-cert missing --tls-key missing --tls-ca missing", 1),
        ("run misspelt:service", 1),
        ("run state:misspelt", 1),
    ],
)
def test_wrong_configuration_has_its_own_exit_code(node, words, plain_code):
    plain = totora(*words.split(), *node)
    supervised = totora(*words.split(), *node, "--supervised")
    assert (plain.code, supervised.code) == (plain_code, MISCONFIGURED)
    assert supervised.err == plain.err


def test_directory_of_another_program_is_a_wrong_configuration(node, tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data/photo.jpg").touch()
    assert totora("serve", *node, "--supervised").code == MISCONFIGURED


def test_error_of_the_users_module_may_pass(node):
    assert totora("run", "waiting:service", *node, "--supervised").code == 1


def test_port_in_use_may_pass(node, address):
    with socket.create_server(address):
        assert "cannot listen" in totora("serve", *node, "--supervised").failed()


@pytest.mark.parametrize(
    "cause",
    [
        socket.gaierror(socket.EAI_NONAME, "unknown name"),
        OSError(errno.EADDRNOTAVAIL, "no address yet"),
        OSError(errno.ENOSPC, "full"),
        MemoryError(),
    ],
)
def test_cause_may_pass_whatever_reports_it(cause):
    for error in cannot_listen(("host", 1), OSError()), StorageError("data", None, "why"):
        error.__cause__ = cause
        assert not is_permanent(error)
    assert is_permanent(ConfigurationError("wrong"))


def test_node_outlives_its_command_and_is_healthy_once_that_stays_up(node, tmp_path):
    http = format_address(free_addresses(1)[1])
    mark = tmp_path / "has-failed"
    script = f"test -e {mark} && exec sleep 600; touch {mark}; exit 3"
    options = "--supervised", "--settle", "0.5", "--http", http
    with started("run", "state:service", *node, *options, "--", "sh", "-c", script) as process:
        assert totora("health", http, "--wait", "60").code == 0
        assert Path(mark).exists()
        assert "is in use by another node" in totora("serve", *node, "--supervised").failed(), "that may pass"
        process.terminate()
        _, err = process.communicate(timeout=HANG_S)
        assert process.wait() == 0
    assert err.decode().count("starts it again in 1 s: it ended with the exit code 3") == 1
