"""`totora run`: its options, the command beside the node, and --dev."""

import importlib
import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.in_process import invoke
from tests.cli.running import free_address, printed, running
from tests.cli.shell import TOTORA, Ended, environment
from tests.machinery.pages import ROOT, block
from tests.machinery.programs import Program

pytestmark = pytest.mark.slow

STATE = """
from totora import LocalFailure, Replicated, Service, Settings, command

class Total(Replicated):
    value: int

    @command
    def add(self, n: int) -> int:
        if n < 0:
            raise LocalFailure("negative")
        self.value += n
        return self.value

total = Total()
service = Service(total, settings=Settings(request_timeout_s=60, election_min_s=6, election_max_s=8))
"""

SERVER = """
import signal, subprocess
from state import total

signals = {signal.SIGHUP, signal.SIGUSR1, signal.SIGINT, signal.SIGTERM}
worker = subprocess.Popen(["sleep", "600"], start_new_session=True)
signal.pthread_sigmask(signal.SIG_BLOCK, signals)
print("ready", worker.pid, flush=True)
while True:
    number = signal.sigwait(signals)
    print(number.name, total.add.wait(1), worker.poll(), flush=True)
    if number == signal.SIGTERM:
        raise SystemExit(7)
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    Path("state.py").write_text(STATE)


@pytest.fixture
def node():
    return "run", "state:service", "--id", "1", "--data", "data", "--nodes", f"1={free_address()}"


def totora(*words, **variables):
    with Program(["-m", "totora.cli", *words], environment(**variables), cwd=Path.cwd()) as program:
        out, err = program.communicate(timeout=2 * HANG_S)
        return Ended(program.wait(), out.decode(), err.decode())


def adding(n):
    return "--", sys.executable, "-c", f"from state import total; print(total.add.wait({n}))"


def ready(count=1):
    """Wait for the first line of the server."""
    return printed("ready ", count)


def wait_for_end(pid):
    eventually_in_thread("the process ends", lambda: not is_running(pid))


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().split()[2] != "Z"
    except OSError:
        return False


def test_signals_reach_the_server_once_and_it_ends_first(node):
    with running(*node, "--", sys.executable, "-c", SERVER) as process:
        worker = ready().split()[1]
        os.killpg(process.pid, signal.SIGINT)  # As Ctrl-C does.
        assert printed("SIGINT") == "SIGINT 1 None"
        for count, number in enumerate((signal.SIGHUP, signal.SIGUSR1, signal.SIGTERM), 2):
            process.send_signal(number)
            assert printed(number.name) == f"{number.name} {count} None"
        assert process.wait(HANG_S) == 7
    assert not is_running(worker)
    data = "--data", "data", "--objects", "state:service"
    assert totora("state", *data).lines[-1].endswith(".value = 4")
    assert "the same state" in totora("check-upgrade", *data).out


def test_host_whose_server_survives_ctrl_c_is_not_stopping(node):
    with running(*node, "--", sys.executable, "-c", SERVER) as process:
        ready()
        os.killpg(process.pid, signal.SIGINT)
        printed("SIGINT")
        assert json.loads(totora("status", "--json", "--nodes", node[-1]).out)["stopping"] is None
        process.terminate()
        assert process.wait(HANG_S) == 7


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 1), (signal.SIGKILL, -9)])
def test_server_that_ignores_sigterm_is_killed(node, number, code):
    script = "trap '' TERM; echo ready $$; exec sleep 600"
    with running(*node, "--grace", "0.01", "--", "sh", "-c", script) as process:
        server = ready().split()[1]
        process.send_signal(number)
        assert process.wait(HANG_S) == code
        wait_for_end(server)


def test_failed_node_stops_the_server_and_entry_can_be_skipped(node):
    failed = totora(*node, "--json", *adding(-1))
    assert failed.code == 1
    (index,) = (event["index"] for event in failed.objects if event["event"] == "local_failure")
    assert totora(*node, "--skip-entry", str(index), *adding(2)).out == "2\n"


def test_refused_release_starts_no_server_until_accepted(node):
    assert totora(*node, *adding(1)).out == "1\n"
    for checkpoint in Path("data").glob("*checkpoint*"):
        checkpoint.unlink()
    Path("state.py").write_text(STATE.replace("+= n", "+= 10 * n"))
    refused = totora(*node, "--", "echo", "started")
    assert (refused.code, refused.out) == (1, ""), refused
    assert totora(*node, *refused.err.split()[-2:], *adding(0)).out == "10\n"


def test_arguments_of_the_service_configure_the_node():
    nodes, etcd = f"1={free_address()}", free_address()
    Path("state.py").write_text(
        "from totora import Service\nfrom totora.etcd import Etcd\n"
        f"service = Service(Etcd(), nodes='{nodes}')"
    )
    words = "run", "state:service", "--id", "1", "--data", "data", "--etcd", etcd
    script = "echo ready $TOTORA_NODES $TOTORA_DEV_NODES; exec sleep 600"
    with running(*words, "--", "sh", "-c", script, TOTORA_NODES="x", TOTORA_DEV_NODES="x") as process:
        assert ready() == f"ready {nodes}"
        with urllib.request.urlopen(f"http://{etcd}/version", timeout=HANG_S) as response:
            assert "etcdserver" in json.load(response)
        process.terminate()
        assert process.wait(HANG_S) == 0


def test_discovered_members_are_passed_on():
    address = free_address()
    options = f"--id 1 --data data --discover {address} --advertise {address} --expect 1".split()
    assert totora("run", "state:service", *options, "--", "printenv", "TOTORA_NODES").out == f"1={address}\n"


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("state:service --id 1", 2, "give --data"),
        ("state:service --id 1 --data data --etcd 127.0.0.1:{port}", 2, "among the objects"),
        ("state:service --dev --join", 2, "omit --join"),
        ("state:service --dev --bind 0.0.0.0:{port}", 2, "only on loopback"),
    ],
)
def test_errors(words, code, message, monkeypatch):
    monkeypatch.setattr(os, "environ", environment())
    monkeypatch.setattr(sys, "path", [*sys.path])
    words = words.format(port=free_addresses(1)[1][1]).split()
    result = invoke("run", *words, TOTORA_NODES=f"1={free_address()}")
    sys.modules.pop("state", None)
    assert (result.exit_code, message in result.output) == (code, True), result.output


@pytest.fixture
def refusal(monkeypatch):
    """Runs `totora run` with a wrong argument in this process. Returns the exit code and the last line."""
    monkeypatch.setattr(os, "environ", environment())
    monkeypatch.setattr(sys, "path", [*sys.path])
    files = {
        "webshop/state": STATE,
        "broken": "1 / 0",
        "unfinished": "(",
        "needy": "import not_installed",
        "bare": "service = None",
        "json": STATE,
    }
    Path("webshop").mkdir()
    for name, text in files.items():
        Path(f"{name}.py").write_text(text)

    def forget():
        for name in "state", "webshop", "webshop.state", "bare":
            sys.modules.pop(name, None)
        importlib.invalidate_caches()

    def run(argument):
        result = invoke("run", argument)
        return result.exit_code, result.output.splitlines()[-1]

    forget()
    yield run
    forget()


@pytest.mark.parametrize(
    ("argument", "code", "ending"),
    [
        ("python", 2, "'python' is not MODULE:NAME, as in shop.state:service"),
        ("state", 2, "is not MODULE:NAME, as in state:service"),
        ("state.py", 2, "is not MODULE:NAME, as in state:service"),
        ("webshop.state.mine", 2, "is not MODULE:NAME, as in webshop.state:mine"),
        ("state.py:service", 1, "name the module as in an import: state:service"),
        (".state:service", 1, "name the module as in an import: state:service"),
        ("./webshop/state.py:service", 1, "name the module as in an import: webshop.state:service"),
        ("webshop/state:service", 1, "name the module as in an import: webshop.state:service"),
        ("../state.py:service", 1, "as in shop.state:service for shop/state.py"),
        ("missing:service", 1, "as in shop.state:service for shop/state.py"),
        ("webshop.missing:service", 1, "as in shop.state:service for shop/state.py"),
        ("state:servic", 1, "state.py has no 'servic': did you mean state:service?"),
        ("state:service()", 1, "did you mean state:service?"),
        ("state:total", 1, "is not a Service: did you mean state:service?"),
        ("state:Total", 1, "is not a Service: did you mean state:service?"),
        ("state:Service", 1, "did you mean state:service?"),
        (
            "bare:service",
            1,
            "is not a Service: declare service = totora.Service(...) with your objects or machine=",
        ),
        ("webshop:service", 1, "webshop is a package: name a module in it, as in webshop.state:service"),
        ("json:service", 1, "another module hides json.py: rename your file"),
        ("broken:service", 1, "division by zero (broken.py, line 1)"),
        ("unfinished:service", 1, "was never closed (unfinished.py, line 1)"),
        ("needy:service", 1, "No module named 'not_installed' (needy.py, line 1)"),
    ],
)
def test_wrong_argument_is_explained(refusal, argument, code, ending):
    found, line = refusal(argument)
    assert (found, line.endswith(ending)) == (code, True), line


def test_error_names_no_line_of_totora_or_python(refusal):
    """Both are within the current directory here, as totora is in its own clone."""
    sys.path.insert(0, os.getcwd())
    os.chdir("/")
    for argument in "missing:service", "state:Service", "json:loads":
        assert ", line " not in refusal(argument)[1]


def test_options_override_arguments_in_the_command(node):
    assert invoke("certs", "node-1").exit_code == 0
    tls = "--tls-cert", "certs/node-1.pem", "--tls-key", "certs/node-1.key", "--tls-ca", "certs/ca.pem"
    with socket.create_server(("127.0.0.1", 0)) as other:
        arguments = f"nodes='1=127.0.0.1:{other.getsockname()[1]}', tls_cert='a', tls_key='b', tls_ca='c'"
        Path("state.py").write_text(STATE.replace("(total,", f"(total, {arguments},"))
        ended = totora(*node, *tls, *adding(1))
    assert (ended.code, ended.out) == (0, "1\n"), ended


def test_command_ignores_sighup_under_nohup(node):
    words = "nohup", *TOTORA, *node, "--", "sh", "-c", "kill -HUP $$; exit 7"
    ended = subprocess.run(words, env=environment(), capture_output=True, timeout=2 * HANG_S, check=False)
    assert ended.returncode == 7, ended


def test_dev_stops_the_command_if_the_node_fails():
    ended = totora("run", "state:service", "--dev", "--", "sh", "-c", '"$@"; sleep 600', *adding(-1))
    assert ended.code == 1
    assert "the node has ended with the exit code 1" in ended.err


def test_dev_ignores_variables_set_by_the_module():
    Path("state.py").write_text(f"import os\nos.environ['TOTORA_TLS_CA'] = 'missing'\n{STATE}")
    assert totora("run", "state:service", "--dev", *adding(1)).out == "1\n"


def test_dev_prints_variables_for_services_and_the_command_line():
    address = free_address()
    ended = totora("run", "state:service", "--dev", "--bind", address, "--", "true")
    assert f"export TOTORA_DEV_NODES=1={address} TOTORA_NODES=1={address} TOTORA_DEV_CLOCK=" in ended.err


def test_dev_ends_if_the_node_cannot_start():
    ended = totora("run", "missing:service", "--dev", "--", "echo", "started")
    assert (ended.code, ended.out) == (1, "")
    assert "there is no module 'missing'" in ended.err
    assert "TOTORA_NODES" not in ended.err


def test_readme_moves_an_application():
    page = (ROOT / "README.md").read_text()
    Path("visits.py").write_text(block(page, "py", "visits.py"))
    command = block(page, "sh", "visits.py").splitlines()[-1].replace("python", sys.executable)
    for expected in "1\n", "2\n":
        ended = totora(*shlex.split(command)[1:])
        assert (ended.code, ended.out) == (0, expected), ended


def test_dev_ignores_the_configured_cluster_and_keeps_its_data():
    command = ["run", "shop:service", "--dev", "--data", "data", "--", sys.executable, "-c"]
    command.append("from shop import stock; print(stock.add.wait(5))")
    with socket.create_server(("127.0.0.1", 0)) as cluster:
        nodes = f"1=127.0.0.1:{cluster.getsockname()[1]}"
        Path("shop.py").write_text(
            "from totora import Service, Settings\n"
            "from totora.objects import Counter\n"
            "stock = Counter('stock')\n"
            f"service = Service(stock, nodes='{nodes}', settings=Settings(request_timeout_s=60))\n"
        )
        for expected in "5\n", "10\n":
            ended = totora(*command, TOTORA_NODES=nodes, TOTORA_TLS_CA="missing")
            assert (ended.code, ended.out) == (0, expected), ended
        cluster.setblocking(False)
        with pytest.raises(BlockingIOError):
            cluster.accept()
    assert os.listdir("data") == ["dev"]


def test_directory_of_dev_is_named_instead_of_its_parent():
    assert totora("run", "state:service", "--dev", "--data", "data", *adding(1)).out == "1\n"
    node = "run", "state:service", "--id", "1", "--nodes", f"1={free_address()}"
    advice = f"`totora run --dev` keeps its data in {Path('data/dev').resolve()}: name that directory, or an empty one"
    assert advice in totora(*node, "--data", "data", *adding(1)).err
    for command in "verify", "recover":
        assert "data/dev: name that directory" in totora(command, "--data", "data").failed()
    assert totora("run", "state:service", "--dev", "--data", "data", *adding(1)).out == "2\n"
    assert totora(*node, "--data", "data/dev", *adding(1)).out == "3\n"


def test_dev_reloads_and_resets_only_data_that_does_not_fit():
    def edit(text):
        Path("new").write_text(text)
        Path("new").replace("state.py")

    server = SERVER.replace(", signal.SIGTERM}", "}").replace("== signal.SIGTERM", "== signal.SIGINT")
    with running("run", "state:service", "--dev", "--", sys.executable, "-c", server) as process:
        ready()
        process.send_signal(signal.SIGHUP)
        assert printed("SIGHUP") == "SIGHUP 1 None"
        edit(STATE + "(")
        printed("waiting for the next change")
        edit(STATE.replace("+= n", "+= 10 * n"))
        process.send_signal(signal.SIGHUP)
        assert printed("SIGHUP", 2) == "SIGHUP 11 None"
        edit(STATE.replace("n: int)", "n: int, times: int = 100)").replace("+= n", "+= times * n"))
        printed("restarting the node", 3)
        eventually_in_thread("the third node runs", lambda: Path("out").read_text().count("listens") == 3)
        process.send_signal(signal.SIGHUP)
        assert printed("SIGHUP", 3) == "SIGHUP 111 None"
        edit(STATE.replace("value", "renamed"))
        printed("the state is empty now")
        ready(2)
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait(HANG_S) == 7
    assert printed("SIGINT") == "SIGINT 1 None"
    assert not list(Path().glob("totora-dev-*"))


def test_only_dev_warns_about_a_clock_in_a_command(node):
    Path("state.py").write_text("from time import time\n" + STATE.replace("+= n", "+= n if time() else 0"))
    ended = totora("run", "state:service", "--dev", *adding(1))
    assert ended.out == "1\n"
    assert "state.py:12: Total.add calls time.time(), " in ended.err
    assert "time.time" not in totora(*node, *adding(1)).err


def test_dev_keeps_the_data_and_does_not_warn_if_commands_run_once():
    source = "from time import time\n" + STATE.replace("Replicated", "Transactional")
    for step, total in ("n", 1), ("10 * n", 11):
        Path("state.py").write_text(source.replace("+= n", f"+= {step} if time() else 0"))
        ended = totora("run", "state:service", "--dev", "--data", "data", *adding(1))
        assert ended.out == f"{total}\n"
        assert "time.time" not in ended.err


FIRST_READ = """
import os
from state import service, total
print("ready", os.environ["TOTORA_NODES"], total.add.wait(0), flush=True)
os.execvp("sleep", ["sleep", "600"])
"""


def test_cluster_starts_from_nothing_and_grows():
    one, two, three = (f"{id}={host}:{port}" for id, (host, port) in free_addresses(3).items())
    Path("state.py").write_text(STATE.replace("=6, election_max_s=8", "=1, election_max_s=2"))

    def host(id, *options):
        words = "run", "state:service", "--id", id, "--data", id, *options
        return running(*words, "--", sys.executable, "-c", FIRST_READ)

    with (
        host("1", "--nodes", f"{one},{two}") as first,
        host("3", "--join", "--nodes", three) as third,
    ):
        assert "1 of 2 voters" in printed("node 1 waits: ")
        assert "no member yet" in printed("node 3 waits: ")
        for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):  # They are meant for the server.
            first.send_signal(number)
        assert not Path(f"/proc/{first.pid}/task/{first.pid}/children").read_text()
        with host("2", "--nodes", f"{one},{two}") as second:
            assert ready(1) == ready(2) == f"ready {one},{two} 0"
            added = totora("members", "add", *three.split("="), TOTORA_NODES=f"{one},{two}")
            assert added.code == 0, added
            assert ready(3) == f"ready {one},{two},{three} 0"
            for process in (first, second, third):
                process.terminate()
            assert [process.wait(HANG_S) for process in (first, second, third)] == [0, 0, 0]


def test_waiting_host_ends_on_sigterm(node):
    with running(*node, "--join", "--", "touch", "started") as process:
        printed("the command starts when")
        process.terminate()
        assert process.wait(HANG_S) == 0
    assert not Path("started").exists()


PATCHED = """
from gevent import monkey
monkey.{}
import os, threading
sync = os.fdatasync

def checked_sync(descriptor):
    print("sync in", "the event loop" if threading.get_native_id() == os.getpid() else "a thread", flush=True)
    sync(descriptor)

os.fdatasync = checked_sync
"""


@pytest.mark.parametrize(
    ("patch", "options"),
    [
        ("patch_all()", ()),
        ("patch_all()", ("--dev",)),
        ("patch_all(thread=False)", ("--json",)),
        ("patch_all(subprocess=False)", ()),
        ("patch_all(select=False, signal=False)", ()),
        ("patch_queue()", ()),
    ],
)
def test_module_may_apply_the_patches_of_gevent(patch, options):
    Path("state.py").write_text(PATCHED.format(patch) + STATE)
    if "--dev" not in options:
        address = free_address().replace("127.0.0.1", "localhost")
        options += "--id", "1", "--data", "data", "--nodes", f"1={address}"
    with running("run", "state:service", *options, "--", sys.executable, "-c", FIRST_READ) as process:
        ready()
        printed("leader")
        process.terminate()
        assert process.wait(HANG_S) == 0
    output = Path("out").read_text()
    assert ("sync in a thread" in output, "sync in the event loop" in output) == (True, False)
    assert "Traceback" not in output
