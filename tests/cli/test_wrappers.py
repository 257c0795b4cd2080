"""Where `flock` and `timeout` agree, a command sees the same under `totora lock`, `elect`, `once` and `run`.

Each row of the table starts one command from one state of its caller, and observes many properties.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import termios
import uuid
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import running_cluster
from tests.cli.terminal import Terminal, open_terminal

pytestmark = pytest.mark.slow

CALLER = sys.executable, "-I", "-S", str(Path(__file__).with_name("caller.py"))

WRAPPERS = "lock", "elect", "once", "run"

PROGRAMS = {
    "uvloop": ("-m", "totora"),
    "asyncio": ("-c", "import sys; sys.modules['uvloop'] = None; from totora.cli.main import main; main()"),
}

SERVICE = """
import os, resource, signal
from totora import Service
from totora.objects import Counter

service = Service(Counter())

# None of this may reach the command.
os.environ["FROM_THE_MODULE"] = "1"
os.umask(0o007)
os.set_inheritable(os.open(os.devnull, os.O_RDONLY), True)
resource.setrlimit(resource.RLIMIT_MSGQUEUE, (1, resource.getrlimit(resource.RLIMIT_MSGQUEUE)[1]))
signal.signal(signal.SIGWINCH, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
os.chdir("bin")
"""

UNUSUAL_VARIABLES = {
    b"LC_CTYPE": b"POSIX",
    b"LATIN_1": b"Zo\xeb",
    b"N\xc4ME": b"\xff\xfe",
    b"EMPTY": b"",
    b"no.identifier": b"two\nlines=",
    b"PYTHONHASHSEED": b"7",
}


@contextmanager
def called(command, environ=None, streams=None, **state):
    """Start a command in a new session, from a caller with this state."""
    variables = {b"PATH": b"/missing:bin:/usr/bin:/bin"}
    words = [*CALLER, repr({"environ": variables | (environ or {}), **state}), *command]
    with open("input") as given, open("output", "w") as output, open("errors", "w") as errors:
        stdin, stdout, stderr = streams or (given, output, errors)
        with subprocess.Popen(
            words, stdin=stdin, stdout=stdout, stderr=stderr, start_new_session=True
        ) as process:
            try:
                yield process
            finally:
                for pid in session(process):
                    with suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
                sys.stdout.write(Path("errors").read_text(errors="replace"))


def session(process):
    """The name, state and process group of each process in the session of this one."""
    found = {}
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            name, _, rest = (folder / "stat").read_text().partition("(")[2].rpartition(")")
            state, _, group, leader = rest.split()[:4]
            if int(leader) == process.pid and state != "Z":
                found[int(folder.name)] = name, state, int(group)
    return found


def sleeper(process):
    def find():
        return [pid for pid, (name, state, _) in session(process).items() if (name, state) == ("sleep", "S")]

    return eventually_in_thread("the command sleeps", find, every_s=0.05)[0]


def wait_until_idle(process):
    """`timeout` ends at once if it gets a signal before its call of fork has returned."""
    eventually_in_thread(
        "all processes wait", lambda: all(each[1] == "S" for each in session(process).values()), every_s=0.05
    )


def exit_code(process):
    code = process.wait(HANG_S)
    return code if code >= 0 else 128 - code


def process_state(wrapper, command, ending, **state):
    """Everything that the system shows about the command, and the exit code after its death by a signal."""
    with called([*wrapper, *command], **state) as process:
        pid = sleeper(process)
        folder = Path(f"/proc/{pid}")
        status = dict(line.split(":", 1) for line in (folder / "status").read_text().splitlines())
        variables = (folder / "environ").read_bytes().split(b"\0")
        seen = {
            "arguments": (folder / "cmdline").read_bytes(),
            "environment": [each for each in variables if not each.startswith(b"TOTORA_")],
            "descriptors": {
                each.name: (each.readlink(), (folder / "fdinfo" / each.name).read_text().splitlines()[1])
                for each in (folder / "fd").iterdir()
            },
            "directory": (folder / "cwd").readlink(),
            "limits": (folder / "limits").read_text(),
            "umask": status["Umask"],
            "is in the group of the wrapper": os.getpgid(pid) == process.pid,
        }
        for field in ("SigIgn", "SigBlk", "SigPnd", "ShdPnd"):
            seen |= {f"{field} {n}": int(status[field], 16) >> (n - 1) & 1 for n in range(1, 65)}
        os.kill(pid, ending)
        return seen | {"exit code": exit_code(process)}


def terminal_session(wrapper):
    """What a command that handles signals sees while a user types and presses Ctrl-Z, Ctrl-C and Ctrl-Backslash."""
    script = """
        for name in INT QUIT HUP USR1 USR2 WINCH; do trap "echo '<got $name>'" $name; done
        test -t 0 -a -t 1 -a -t 2 && echo "<has a terminal>" >/dev/tty
        while :; do read -r line && eval "$line"; done
    """
    master, slave = open_terminal()
    with (
        open(master),
        open(slave),
        called([*wrapper, "sh", "-c", script], streams=[slave] * 3, terminal=True) as process,
    ):
        shell = Terminal(master, process)
        shell.wait_for("<has a terminal>")
        wait_until_idle(process)
        shell.keys("\x1a")
        shell.wait_for("<was suspended>")
        job = os.tcgetpgrp(master)
        for name, cause in {
            "WINCH": partial(termios.tcsetwinsize, master, (30, 90)),
            "INT": partial(shell.keys, "\x03"),
            "QUIT": partial(shell.keys, "\x1c"),
            "HUP": partial(os.killpg, job, signal.SIGHUP),
        }.items():
            cause()
            shell.keys("\n")  # A shell that is about to read runs its trap only afterwards.
            shell.wait_for(f"<got {name}>")
        shell.keys("\nsleep 0.5 & wait; sleep 0.1; printf '<%s>' continues; exit 126\n")
        shell.wait_for("<continues>")
        ended = shell.wait_for(r"<wrapper ended with (\d+)>")
    return {"events": set(re.findall(r"<(?!wrapper)[\w ]+>", shell.shown)), "exit code": int(ended[1])}


def cleanup(wrapper):
    """What a script gets done after SIGTERM to its process group."""
    # `timeout` signals its child and then its group, so the first attempt may get the second signal.
    script = "trap 'trap : TERM; sleep 0.3 || sleep 0.3 && echo cleaned >>log; exit' TERM; sleep 600 & wait"
    Path("log").write_text("")
    with called([*wrapper, "sh", "-c", script]) as process:
        pid = sleeper(process)
        wait_until_idle(process)
        # `timeout` passes the signal on to the group by itself.
        (os.kill if "timeout" in wrapper[0] else os.killpg)(process.pid, signal.SIGTERM)
        process.wait(HANG_S)
        eventually_in_thread("all processes have ended", lambda: not session(process), every_s=0.05)
        return {"log": Path("log").read_text(), "background job runs": pid in session(process)}


TABLE = {
    "cron starts a script without #!": partial(process_state, command=["nap", "600"], ending=signal.SIGKILL),
    "unusual state": partial(
        process_state,
        command=["sleep", "--", "600"],
        ending=signal.SIGVTALRM,
        environ=UNUSUAL_VARIABLES,
        ignored=[*map(int, (signal.SIGUSR1, signal.SIGTSTP, signal.SIGCHLD, signal.SIGHUP, signal.SIGRTMIN))],
        blocked=[*map(int, (signal.SIGUSR2, signal.SIGINT, signal.SIGPIPE, signal.SIGRTMAX))],
        umask=0o027,
        limits={"RLIMIT_NOFILE": 300, "RLIMIT_CORE": 0, "RLIMIT_FSIZE": 1 << 40},
        opened=[9, 63, 400],
    ),
    "closed streams": partial(
        process_state,
        command=["sleep", "600"],
        ending=signal.SIGTERM,
        closed=[0, 1, 2],
        environ={b"LANG": b"xx_XX"},
    ),
    "terminal": terminal_session,
    "cleanup": cleanup,
}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with running_cluster(tmp_path_factory.mktemp("cluster"), 1, command="serve") as cluster:
        yield cluster.node_list


@pytest.fixture(scope="module", autouse=True)
def project(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("project"))
        Path("input").touch()
        Path("shop.py").write_text(SERVICE)
        Path("bin").mkdir()
        Path("bin/sleep").touch()  # The search continues after a file that is not executable.
        Path("bin/nap").write_text('exec sleep "$@"\n')
        Path("bin/nap").chmod(0o755)
        yield


@pytest.fixture(scope="module", params=TABLE)
def row(request, project):
    """The function that observes a command, and the properties in which `flock` and `timeout` agree."""
    observe = TABLE[request.param]
    flock = observe([shutil.which("flock"), "--close", uuid.uuid4().hex])
    timeout = observe([shutil.which("timeout"), "600"])
    agreed = {name: value for name, value in flock.items() if timeout[name] == value}
    assert all(name.startswith("SigIgn") or name == "exit code" for name in flock.keys() - agreed), (
        flock,
        timeout,
    )
    return observe, {"exit code": timeout["exit code"], **agreed} if "exit code" in timeout else agreed


def wrapper_of(name, nodes, loop="uvloop"):
    """The words before the command. nodes: None: the wrapper waits for a member that does not run."""
    key, addresses = uuid.uuid4().hex, free_addresses(1 if nodes else 2)
    free = ",".join(f"{id}={host}:{port}" for id, (host, port) in addresses.items())
    if name == "run":
        options = ["shop:service", "--id", "1", "--data", key, "--nodes", free]
    else:
        options = [
            key,
            "--nodes",
            nodes or free,
            "--ttl",
            "600",
            *(["--per", "1d"] if name == "once" else []),
        ]
    return [sys.executable, *PROGRAMS[loop], name, *options, "--"]


@pytest.mark.parametrize("loop", PROGRAMS)
@pytest.mark.parametrize("name", WRAPPERS)
def test_command_sees_the_same_as_under_flock_and_timeout(row, name, loop, nodes):
    observe, expected = row
    seen = observe(wrapper_of(name, nodes, loop))
    assert {name: seen[name] for name in expected} == expected


def handles(process, number):
    status = Path(f"/proc/{process.pid}/status").read_text()
    return int(re.search(r"SigCgt:\s*(\w+)", status)[1], 16) >> (number - 1) & 1


@contextmanager
def in_phase(phase, name, nodes, **state):
    """A wrapper that waits for its cluster, or whose command runs."""
    with called(
        [*wrapper_of(name, nodes if phase == "running" else None), "sleep", "600"], **state
    ) as process:
        if phase == "running":
            sleeper(process)
        eventually_in_thread("it handles signals", lambda: handles(process, signal.SIGTERM))
        yield process


@pytest.mark.parametrize("phase", ["waiting", "running"])
@pytest.mark.parametrize("name", WRAPPERS)
def test_wrapper_dies_of_ctrl_c(name, phase, nodes):
    """As `flock` does. After an exit code, a shell assumes that the signal was handled, and continues its loop."""
    with in_phase(phase, name, nodes) as process:
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait(HANG_S) == -signal.SIGINT
        assert "Traceback" not in Path("errors").read_text()


def test_wrapper_dies_of_ctrl_c_during_its_imports(nodes):
    script = """if True:
        import signal, sys
        sys.addaudithook(lambda event, args: event == "import" and args[0] == "click" and signal.raise_signal(2))
        from totora.cli.main import main
        main()
    """
    with called([sys.executable, "-c", script, "lock", "x", "--nodes", nodes, "--", "true"]) as process:
        assert (process.wait(HANG_S), Path("errors").read_text()) == (-signal.SIGINT, "totora: interrupted\n")


def test_own_exit_code_of_the_command_is_no_signal(nodes):
    with called([*wrapper_of("lock", nodes), "sh", "-c", "exit 130"]) as process:
        assert process.wait(HANG_S) == 130


@pytest.mark.parametrize(("name", "phase"), [*((name, "waiting") for name in WRAPPERS), ("lock", "running")])
def test_sigint_that_the_caller_ignores_ends_nothing(name, phase, nodes):
    """The first signal that counts gives the exit code."""
    with in_phase(phase, name, nodes, ignored=[int(signal.SIGINT)]) as process:
        process.send_signal(signal.SIGINT)
        process.terminate()
        assert process.wait(HANG_S) in (143, 0)  # SIGTERM is a success for a node that has begun.


def test_node_without_a_command_stops_at_sigint_that_the_caller_ignores(nodes):
    """A script starts it in the background, and ends it with `kill -INT`, as it does with `totora serve`."""
    with called(wrapper_of("run", None), ignored=[int(signal.SIGINT)]) as process:
        eventually_in_thread("it handles signals", lambda: handles(process, signal.SIGTERM))
        assert handles(process, signal.SIGINT)
        process.send_signal(signal.SIGINT)
        assert process.wait(HANG_S) == -signal.SIGINT


def test_wrapper_dies_of_ctrl_c_after_the_clean_up_of_the_service(nodes):
    """Python forgets an unhandled KeyboardInterrupt when it evaluates a text, as it does for each named tuple."""
    Path("late.py").write_text(
        "import atexit\nfrom shop import service\natexit.register(lambda: print(eval('1 + 1')))"
    )
    words = [each.replace("shop:", "late:") for each in wrapper_of("run", nodes)]
    with called([*words, "sleep", "600"]) as process:
        sleeper(process)
        os.killpg(process.pid, signal.SIGINT)
        assert (process.wait(HANG_S), Path("output").read_text().splitlines()[-1]) == (-signal.SIGINT, "2")
