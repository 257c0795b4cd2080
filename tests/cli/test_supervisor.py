"""How the processes of a command end: by themselves, after signals, after a lost lock, and if a supervising process dies."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from signal import SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import environment, running_cluster, totora
from tests.machinery.marks import needs_linux
from tests.machinery.programs import Program
from totora.cli.supervision import supervisor

pytestmark = pytest.mark.slow

WRAPPER = """
import asyncio, os, signal, sys
import click
from totora.cli.supervision import children, supervisor
from totora.cli.support.exits import Failed, Interrupted

kind, grace, last_grace, change, *command = sys.argv[1:]
os.setsid()
for number in supervisor.FORWARDED:
    signal.signal(number, signal.SIG_DFL)
if change:
    with open("changed.py", "w") as file, open(supervisor.__file__) as source:
        file.write(source.read().replace("    main()", f"    {change}; main()"))
    supervisor.__file__ = "changed.py"
    exec(change, vars(supervisor))

async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGALRM, asyncio.current_task().cancel)
    try:
        if kind == "job":
            return await children.run_job(command, {}, float(grace), float(last_grace))
        return await children.run_server(command, {}, float(grace))
    except asyncio.CancelledError:
        return "cancelled"
    except Interrupted as error:
        return f"interrupted {error.number}"
    except Failed as error:
        return error

with click.Context(click.Command("wrapper"), info_name="wrapper"):
    print(asyncio.run(main()))
"""
"""Runs a command as totora does, without a cluster. SIGALRM cancels it, as the loss of a lock or a node does."""

WITHOUT_SUBREAPER = "adopt_orphans = lambda: False"
"""As on macOS."""

DAEMONS = "sleep 600 & echo $! >>pids; (setsid sleep 600 & echo $! >>pids); echo $$ >>pids"
"""Starts a program, and another one in a separate session, whose parent ends at once."""

READY = "echo $PPID >ready"

LONG_S = 600
"""A grace period that no test waits for."""


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("pids", "log", "ready", "out", "errors"):
        Path(name).touch()


def words_in(name):
    return Path(name).read_text().split()


def wait_for(name, count=1):
    eventually_in_thread(f"{name} has {count} words", lambda: len(words_in(name)) >= count)
    return words_in(name)


def state_of(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return "Z"


def running():
    return [int(pid) for pid in words_in("pids") if state_of(pid) != "Z"]


@contextmanager
def wrapped(kind, *command, grace_s=LONG_S, last_grace_s=LONG_S, change=""):
    words = ["-c", WRAPPER, kind, str(grace_s), str(last_grace_s), change, *command]
    with (
        open("out", "w") as out,
        open("errors", "w") as errors,
        Program(words, environment(), stdout=out, stderr=errors, cwd=Path.cwd()) as wrapper,
    ):
        try:
            yield wrapper
        finally:
            with suppress(ProcessLookupError):
                os.killpg(wrapper.pid, SIGKILL)
            supervisor.send(running(), SIGKILL)


@contextmanager
def script(kind, text, **options):
    """Run a script, and wait until it is ready and its programs are executed. Yields the wrapper and the supervisor."""
    if sys.platform != "linux":
        pytest.skip("needs /proc of Linux, which shows the states of processes")
    with wrapped(kind, "sh", "-c", f"ulimit -c 0; {text}", **options) as wrapper:
        (parent,) = wait_for("ready")
        eventually_in_thread("all wait", lambda: all(state_of(pid) in "ST" for pid in running()))
        yield wrapper, int(parent)


def wait_until_handled(wrapper, parent):
    """Wait until the signals of the wrapper have had all their effects.

    A signal or a report wakes its receiver before the sender continues. So a receiver that sleeps afterwards has acted on it.
    """
    for pid in wrapper.pid, parent:
        eventually_in_thread(f"process {pid} sleeps or has ended", lambda pid=pid: state_of(pid) in "SZ")


def outcome(wrapper):
    assert wrapper.wait(HANG_S) == 0, Path("errors").read_text()
    return Path("out").read_text().strip()


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (["sh", "-c", "exit 127"], "127"),
        *(
            (["sh", "-c", f"ulimit -c 0; kill -{n:d} $$"], str(128 + n))
            for n in (SIGKILL, signal.SIGPIPE, signal.SIGXFSZ)
        ),
        (["./plain", "7"], "7"),
        (["nobody-has-this"], "cannot run 'nobody-has-this': No such file or directory"),
        ([""], "cannot run '': No such file or directory"),
        (["./log"], "cannot run './log': Permission denied"),
        (["./log/x"], "cannot run './log/x': Not a directory"),
    ],
)
def test_exit_code_or_reason_is_reported(command, expected):
    Path("plain").write_text("exit $1")
    Path("plain").chmod(0o755)
    with wrapped("job", *command) as wrapper:
        assert outcome(wrapper) == expected


@pytest.mark.parametrize(("kind", "left"), [("job", 2), ("server", 0)])
@needs_linux("/proc")
def test_only_daemons_of_a_job_continue_if_it_ends_by_itself(kind, left):
    with wrapped(kind, "sh", "-c", DAEMONS) as wrapper:
        assert (outcome(wrapper), len(running())) == ("0", left)


CAUSES = {
    "SIGTERM": lambda wrapper, _: wrapper.send_signal(SIGTERM),
    "SIGTERM to the group": lambda wrapper, _: os.killpg(wrapper.pid, SIGTERM),
    "cancellation": lambda wrapper, _: wrapper.send_signal(signal.SIGALRM),
    "death of the wrapper": lambda wrapper, _: wrapper.kill(),
    "death of the supervisor": lambda _, parent: os.kill(parent, SIGKILL),
}
CLEANUPS = {
    "in the trap": "sh cleanup; exit",
    "in the background": "sh cleanup & exit",
}


@pytest.mark.parametrize("cleanup", CLEANUPS)
@pytest.mark.parametrize("cause", CAUSES)
@pytest.mark.parametrize("kind", ["job", "server"])
def test_wrapper_waits_for_the_cleanup_and_leaves_nothing(kind, cause, cleanup):
    Path("cleanup").write_text("echo $$ >>pids; sleep 0.2 && echo cleaned >>log")
    text = f"{DAEMONS}; trap 'echo TERM >>log; {CLEANUPS[cleanup]}' TERM; {READY}; wait"
    with script(kind, text) as (wrapper, parent):
        CAUSES[cause](wrapper, parent)
        wrapper.wait(HANG_S)
        eventually_in_thread("the supervisor has ended", lambda: state_of(parent) == "Z")
        assert (words_in("log"), running()) == (["TERM", "cleaned"], [])


@pytest.mark.parametrize("cause", CAUSES)
@pytest.mark.parametrize("kind", ["job", "server"])
def test_processes_that_ignore_sigterm_are_killed(kind, cause):
    text = f"trap '' TERM; {DAEMONS}; {READY}; wait"
    with script(kind, text, grace_s=0.01, last_grace_s=0.01) as (wrapper, parent):
        CAUSES[cause](wrapper, parent)
        wrapper.wait(HANG_S)
        eventually_in_thread("the supervisor has ended", lambda: state_of(parent) == "Z")
        assert running() == []


@pytest.mark.parametrize("number", [SIGTERM, SIGINT, SIGHUP, SIGQUIT])
def test_further_signals_do_not_shorten_the_cleanup_of_a_job(number):
    text = f"trap 'echo TERM >>log; cat >>log; exit' TERM; sleep 600 & echo $! >>pids; {READY}; wait"
    with script("job", text) as (wrapper, parent):
        wrapper.send_signal(number)
        wait_for("log")
        for each in supervisor.ENDING:
            wrapper.send_signal(each)
        wait_until_handled(wrapper, parent)
        wrapper.communicate(b"cleaned", HANG_S)
        assert (outcome(wrapper), words_in("log")) == (f"interrupted {number}", ["TERM", "cleaned"])


def test_lost_lock_shortens_the_grace_period_and_keeps_the_signal():
    text = f"trap 'echo TERM >>log; sleep 600' TERM; {DAEMONS}; {READY}; wait"
    with script("job", text, last_grace_s=0.01) as (wrapper, _):
        wrapper.terminate()
        wait_for("log")
        wrapper.send_signal(signal.SIGALRM)
        assert (outcome(wrapper), running()) == ("interrupted 15", [])


@pytest.mark.parametrize("kind", ["job", "server"])
def test_command_gets_each_signal_of_its_group_once_and_continues(kind):
    numbers = SIGINT, SIGQUIT, SIGHUP, SIGUSR1, SIGUSR2, SIGINT
    traps = "; ".join(f"trap 'echo {number:d} >>log' {number:d}" for number in numbers)
    text = f"{traps}; {READY}; until test -e end; do sleep 0.02 & wait; done; exit 7"
    with script(kind, text, grace_s=0.01, last_grace_s=0.01) as (wrapper, parent):
        for count, number in enumerate(numbers, 1):
            os.killpg(wrapper.pid, number)
            wait_for("log", count)
            wait_until_handled(wrapper, parent)
        Path("end").touch()
        assert (outcome(wrapper), words_in("log")) == ("7", [f"{number:d}" for number in numbers])


@pytest.mark.parametrize("number", [SIGUSR1, SIGUSR2])
def test_job_gets_other_signals_of_the_wrapper(number):
    with script("job", f"{READY}; exec sleep 600") as (wrapper, _):
        wrapper.send_signal(number)
        assert outcome(wrapper) == str(128 + number)


@pytest.mark.parametrize("prefix", ["", "exec setsid"], ids=["same group", "own group"])
@pytest.mark.parametrize("kind", ["job", "server"])
def test_command_that_dies_of_ctrl_c_leaves_nothing(kind, prefix):
    Path("job").write_text(f"{DAEMONS}; {READY}; wait")
    with script(kind, f"{prefix or 'exec'} sh job") as (wrapper, _):
        os.killpg(wrapper.pid, SIGINT)
        assert (outcome(wrapper), running()) == ("130", [])


def test_cleanup_after_a_hangup_outlasts_the_first_process():
    Path("job").write_text(f"trap 'sleep 0.2 && echo cleaned >>log; exit' HUP; {DAEMONS}; {READY}; wait")
    with script("job", "sh job; exit") as (wrapper, _):
        os.killpg(wrapper.pid, SIGHUP)
        assert (outcome(wrapper), words_in("log"), running()) == ("129", ["cleaned"], [])


@pytest.mark.parametrize(
    "text",
    [
        f"echo $$ >>pids; {READY}; kill -STOP $$",
        f"{READY}; while :; do sleep 600 & kill $last; last=$!; done",
    ],
    ids=["suspended", "starts processes all the time"],
)
def test_sigterm_reaches_every_process(text):
    with script("job", text) as (wrapper, _):
        wrapper.terminate()
        assert outcome(wrapper) == "interrupted 15"


SLOW_FORKS = """
import mmap, os, signal
mappings = [mmap.mmap(-1, 1) for _ in range(20_000)]
with open("ready", "w") as file:
    print(os.getppid(), file=file)
last = 0
while child := os.fork():
    if last:
        os.kill(last, signal.SIGKILL)
    last = child
signal.pause()
"""
"""Is almost always inside of a fork, which has to copy many mappings."""


def test_sigterm_reaches_a_process_whose_fork_had_begun():
    with script("job", f"exec {sys.executable} -S -c '{SLOW_FORKS}'") as (wrapper, _):
        wrapper.terminate()
        assert outcome(wrapper) == "interrupted 15"


def test_supervisor_is_not_named_like_the_wrapper():
    """A signal to all processes of one name would otherwise look like a signal to the group."""
    with script("job", f"{READY}; exec sleep 600") as (_, parent):
        for name in ("cmdline", "comm"):
            assert Path(f"/proc/{parent}/{name}").read_bytes().strip(b"\0\n") == supervisor.TITLE


def test_process_that_must_not_be_signalled_is_awaited():
    """The system refuses signals to the first daemon, as if it ran under sudo."""
    refuse = "lambda pid, number, kill=os.kill: open('.') if pid == int(open('pids').readline()) else kill(pid, number)"
    change = f"PermissionError = IsADirectoryError; os.kill = {refuse}"
    with script("job", f"{DAEMONS}; {READY}; wait", grace_s=0.01, change=change) as (wrapper, _):
        protected = running()[0]
        wrapper.terminate()
        eventually_in_thread("it is reported", lambda: f"process {protected}: " in Path("errors").read_text())
        eventually_in_thread("the others have ended", lambda: running() == [protected])
        assert wrapper.poll() is None
        os.kill(protected, SIGKILL)
        assert outcome(wrapper) == "interrupted 15"


def test_process_group_is_stopped_without_subreaper():
    with script("job", f"sleep 600 & echo $! >>pids; {READY}; wait", change=WITHOUT_SUBREAPER) as (
        wrapper,
        _,
    ):
        wrapper.terminate()
        assert (outcome(wrapper), running()) == ("interrupted 15", [])


WITH_LONG_GRACE = f"""
from support import long_timeouts
from totora.cli.classes import lock
assert lock.GRACE_S
lock.GRACE_S = {LONG_S}
long_timeouts.main()
"""


def test_lock_is_renewed_until_the_cleanup_has_ended(tmp_path):
    """The cleanup takes longer than the lease, which outlasts a pause of a few seconds."""
    text = f"trap 'echo TERM >>log; sleep 9; echo cleaned >>log; exit' TERM; {DAEMONS}; {READY}; wait"
    with running_cluster(tmp_path, 1, command="serve") as cluster:
        lock = "lock", "x", "--nodes", cluster.node_list
        words = [
            "-c",
            WITH_LONG_GRACE,
            "totora",
            *lock,
            "--ttl",
            "8",
            "--",
            "sh",
            "-c",
            f"cd {tmp_path}; {text}",
        ]
        with Program(words, environment()) as first:
            try:
                wait_for("ready")
                first.terminate()
                wait_for("log")
                first.terminate()
                second = totora(*lock, "--", "cat", tmp_path / "log")
                assert (first.wait(HANG_S), second.lines, running()) == (143, ["TERM", "cleaned"], [])
            finally:
                first.kill()


WITHOUT_PROC = """
from totora.cli.supervision import supervisor

def missing(*_):
    raise FileNotFoundError

supervisor.open = missing
print(supervisor.original_environment()[b"LC_CTYPE"].decode())
"""


def test_locale_of_the_user_is_kept_without_proc():
    words = [sys.executable, "-c", WITHOUT_PROC]
    assert subprocess.check_output(words, env={"LC_CTYPE": "C.UTF-8"}, text=True) == "C.UTF-8\n"
