"""`--supervised`: a service manager gives a node up only for a wrong configuration."""

import errno
import json
import signal
import socket
from pathlib import Path

import click
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import started, totora
from totora import ConfigurationError, StorageError
from totora.cli.support.exits import MISCONFIGURED, Failed, Misconfigured
from totora.cli.support.log_printer import LogPrinter
from totora.cli.support.node_running import reporting
from totora.cli.support.supervised import NodeCommand, is_permanent, note_start
from totora.errors import ReplayMismatch
from totora.raft.node.directory.opening import cannot_listen
from totora.types import format_address

pytestmark = pytest.mark.slow

STATE = "from totora import Service\nfrom totora.objects import Counter\nservice = Service(Counter())"


@pytest.fixture
def address():
    return free_addresses(1)[1]


@pytest.fixture
def node(address, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    (tmp_path / "state.py").write_text(STATE)
    (tmp_path / "waiting.py").write_text("raise RuntimeError('the database is starting')")
    (tmp_path / "unbound.py").write_text("print(connection_that_has_failed)")
    (tmp_path / "secret.py").write_text("import os; os.environ['A_SECRET_THAT_WAS_NOT_FETCHED']")
    return "--id", "1", "--nodes", f"1={format_address(address)}", "--data", tmp_path / "data"


@pytest.mark.parametrize(
    ("words", "plain_code"),
    [
        ("serve --misspelt", 2),
        ("serve --expect 3", 2),
        ("serve --tls-cert missing --tls-key missing --tls-ca missing", 1),
        ("run misspelt:service", 1),
        ("run state:misspelt", 1),
        ("run state:service --probe http://127.0.0.1:1/", 2),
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


@pytest.mark.parametrize("module", ["waiting", "unbound", "secret"])
def test_error_of_the_users_module_may_pass(node, module):
    assert totora("run", f"{module}:service", *node, "--supervised").code == 1


@pytest.mark.parametrize("option", ["--http", "--etcd"])
def test_port_of_the_node_itself_never_becomes_free(node, address, option):
    ended = totora("serve", *node, option, format_address(address), "--supervised")
    assert ended.code == MISCONFIGURED
    assert "has the port of the node itself" in ended.err


def test_changed_replay_may_pass_because_a_member_can_supply_the_state(caplog):
    @click.command(cls=NodeCommand)
    @click.option("--supervised", is_flag=True)
    def command(supervised):
        with caplog.at_level("INFO", "totora"), reporting(LogPrinter(1, False)):
            note_start()
            raise ReplayMismatch("entry 5 has another result", 5)

    with pytest.raises(Failed, match=r"accept_replay=5\) or --accept-replay 5$") as raised:
        command.main(["--supervised"], standalone_mode=False)
    assert not isinstance(raised.value, Misconfigured)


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
    options = "--supervised", "--settle", "0.5", "--http", http, "--drain", "0"
    with started("run", "state:service", *node, *options, "--", "sh", "-c", script) as process:
        assert totora("health", http, "--wait", "60").code == 0
        assert Path(mark).exists()
        assert "is in use by another node" in totora("serve", *node, "--supervised").failed(), "that may pass"
        process.terminate()
        _, err = process.communicate(timeout=HANG_S)
        assert process.wait() == 0
    assert err.decode().count("starts it again in 1 s: it ended with the exit code 3") == 1


def test_host_reports_that_it_stops_while_its_command_ends(node, address, tmp_path):
    http = format_address(free_addresses(1)[1])
    may_end = tmp_path / "may-end"
    script = f"trap '' TERM; until test -e {may_end}; do sleep 0.2; done"
    options = "--supervised", "--settle", "0.5", "--http", http

    def stopping():
        return json.loads(totora("status", "--json", "--nodes", f"1={format_address(address)}").out)[
            "stopping"
        ]

    with started("run", "state:service", *node, *options, "--", "sh", "-c", script) as process:
        try:
            assert totora("health", http, "--wait", "60").code == 0
            assert stopping() is None
            process.terminate()
            assert eventually_in_thread("it reports the signal", stopping) == "it is stopping"
            assert "its command is being stopped" in totora("health", http).failed()
        finally:
            may_end.touch()
        assert process.wait(HANG_S) == 0


@pytest.mark.parametrize(
    ("number", "words"), [(signal.SIGTERM, "being stopped"), (signal.SIGURG, "being restarted")]
)
def test_command_serves_while_its_host_drains_until_ctrl_c(node, tmp_path, number, words):
    http = format_address(free_addresses(1)[1])
    script = "trap 'exit 3' TERM; trap 'touch alive' USR1; trap 'exit 0' INT; touch up; while :; do sleep 0.1; done"
    options = "--supervised", "--settle", "0.1", "--http", http, "--drain", "3600", "--command-dir", tmp_path
    with started("run", "state:service", *node, *options, "--", "sh", "-c", script) as process:
        eventually_in_thread("it runs", (tmp_path / "up").exists)
        process.send_signal(number)
        eventually_in_thread("the host is unready", lambda: words in totora("health", http).err)
        process.send_signal(signal.SIGUSR1)
        eventually_in_thread("the command still runs", (tmp_path / "alive").exists)
        process.send_signal(signal.SIGINT)
        assert process.wait(HANG_S) == 0


def test_sigurg_restarts_only_the_command_in_the_new_release(node, tmp_path):
    link = tmp_path / "current"
    for release in "12":
        (tmp_path / release).mkdir()
    link.symlink_to("1")
    options = "--supervised", "--drain", "0.1", "--command-dir", link
    with started(
        "run", "state:service", *node, *options, "--", "sh", "-c", "touch up; exec sleep 600"
    ) as process:
        eventually_in_thread("release 1 runs", (tmp_path / "1/up").exists)
        link.unlink()
        link.symlink_to("2")
        process.send_signal(signal.SIGURG)
        eventually_in_thread("release 2 runs", (tmp_path / "2/up").exists)
        process.terminate()
        _, err = process.communicate(timeout=HANG_S)
        assert process.wait() == 0
    assert b"starts it again" not in err, "a planned restart is no failure"
